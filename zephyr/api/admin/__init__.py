"""The admin endpoints and the debug page, served by aiohttp. Start with `pages`, which has the routes.

Around it are these modules:

    debug, browser, events              this node's JSON documents, the key browser, and the event stream
    gather, peer_pages                  collecting the status of all members
    health, trends, zones               the problems and notices of `/cluster/health`
    copies, misses                      live replicas and miss causes across the cluster
    client_stats, history, incident     fields of `/info`: errors, recent load, and the latest failure
    reservations                        reserving disk space before a full stop
    assets                              serving the files in `page/`
"""
