"""A real nginx or HAProxy before one node, with or without a path prefix."""

import contextlib
import shutil
import subprocess

import pytest

from tests.support.manual import blocks
from tests.support.resp.wire import listens
from tests.support.waiting import block_until
from zephyr.local.etcd import free_port

[RECIPE] = blocks("docs/deployment.md", "Behind a path prefix", "nginx")
NGINX = """
daemon off; pid pid; events {{}}
http {{
    access_log off; client_body_temp_path body; proxy_temp_path proxy;
    upstream zephyr {{ server {node}; }}
    server {{ listen 127.0.0.1:{port}; proxy_set_header Host $http_host; proxy_buffering off; {rule} }}
}}
"""
HAPROXY = """
listen zephyr
    mode http
    timeout client 60s
    timeout connect 60s
    timeout server 60s
    bind 127.0.0.1:{port}
    {rule}
    server node {node}
"""
STRIPPING = "location /cache/ { proxy_pass http://zephyr/; }"
PROXIES = {
    "nginx": ("nginx", "", "location / { proxy_pass http://zephyr; }"),
    "nginx with the recipe": ("nginx", "/cache", RECIPE),
    "nginx that strips a prefix": ("nginx", "/cache", STRIPPING),
    "haproxy": ("haproxy", "", ""),
    "haproxy with a prefix": ("haproxy", "/cache", r"http-request replace-path /cache(/.*) \1"),
}


@contextlib.contextmanager
def proxy(name, node, folder):
    program, prefix, rule = PROXIES[name]
    if shutil.which(program) is None:
        pytest.skip(f"{program} is not installed")
    port, file = free_port(), folder / "proxy.conf"
    file.write_text((NGINX if program == "nginx" else HAPROXY).format(node=node.http, port=port, rule=rule))
    flags = ["-p", folder, "-e", "stderr", "-c"] if program == "nginx" else ["-f"]
    with subprocess.Popen([program, *flags, file]) as process:
        try:
            block_until(lambda: listens(port))
            yield f"http://127.0.0.1:{port}{prefix}"
        finally:
            process.terminate()
