"""Coverage queries, which ask many members at once and change nothing. Start with `coverage`.

coverage          sends a query to the members, and gathers their replies
scan, scan_part   list or count keys page by page: the coordinator's side, and each member's
explain           reports what each member has of one key
inspection        reports the type, size and expiry of keys
sampling          estimates the keys and the memory under each prefix
"""
