"""The HTTP API for keys. Start with `connection`, which takes a request from its headers to its response.

parser, limits                  bytes to an `HttpRequest`
exchanges                       routing
guard, roles                    the checks of host, token and role
targets, parameters, headers    the parts of a request, with `conditions` and `cache_control`
requests, responses, response   from HTTP to a read, write or update, and from its outcome back
batch, scan                     requests for many keys
changes                         change streams, for near caches
page                            forwarding to the admin endpoints
openapi, request_stats          the API's description; error statistics and the slow log
"""
