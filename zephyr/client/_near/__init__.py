"""The near cache of both clients. Start with `cache`. Only `process` is imported for a client without a near cache.

cache             the copies of one client, and the life of the stream that keeps them fresh
copies            when a copy may be served
readings          what may be kept of a response
refills, batches  the keys of dropped copies, and the request in which the next miss reads them again
stream, events    the connection that carries `GET /changes`, and its parser
retries, session  when the next stream is opened, and the settings that it takes from an aiohttp session
calls, results    the short way of a cached function, and a result of its own for each caller
process           what all clients of a process owe its near caches
"""
