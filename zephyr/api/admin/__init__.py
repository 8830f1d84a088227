"""The admin endpoints and the debug page, served by aiohttp."""
