"""Python's requests against a node: prints "ok", or ends with an exception."""

import sys
from concurrent.futures import ThreadPoolExecutor

import requests

NODE = sys.argv[1]
KEY = f"{NODE}/kv/python%2Fkey"

with requests.Session() as session:
    answer = session.put(KEY, data="value", headers={"Content-Type": "text/plain"})
    assert answer.status_code == 201, answer
    answer = session.get(KEY)
    assert (answer.text, answer.headers["Content-Type"]) == ("value", "text/plain"), answer.headers
    tag = answer.headers["ETag"]
    assert session.get(KEY, headers={"If-None-Match": tag}).status_code == 304
    assert session.put(KEY, data="other", headers={"If-Match": tag}).status_code == 204
    assert session.get(KEY).text == "other"
    with ThreadPoolExecutor(10) as threads:
        answers = list(threads.map(lambda _number: session.post(f"{NODE}/kv/requests-counter?incr=1"), range(200)))
    assert {answer.status_code for answer in answers} == {200}
    assert session.get(f"{NODE}/kv/requests-counter").text == "200"
    assert session.delete(KEY).status_code == 204
    assert session.get(KEY).status_code == 404
sys.stdout.write("ok\n")
