"""The manual's recipes for cached functions in FastAPI, Flask and Django, against three nodes. And pyright's view."""

import asyncio
import json
import sys
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path
from types import ModuleType, SimpleNamespace

import fastapi.testclient
import flask
import pytest
import zephyr_client
from zephyr_client.testing import redirect

from tests.support.clients.lone_client import TYPED_APPLICATION, assemble, python_example, refusing_url, run

pytestmark = pytest.mark.clients
PYRIGHT = Path(__file__).parent / "node/node_modules/.bin/pyright"


class Database:
    def __init__(self):
        self.price, self.reads, self.is_down = Decimal("1.50"), 0, False

    def read(self, *_):
        self.reads += 1
        if self.is_down:
            raise ConnectionRefusedError
        return self.price

    def write(self, _product, price):
        self.price = Decimal(price)


@pytest.fixture
def database(nodes, urls):
    with redirect(",".join(node.http for node in nodes.values())):
        yield Database()


@pytest.fixture
def recipe(monkeypatch):
    def load(heading, **names):
        module = ModuleType("shop")
        vars(module).update(names)
        monkeypatch.setitem(sys.modules, "shop", module)
        exec(python_example("docs/web-application.md", heading), vars(module))  # noqa: S102
        return module

    return load


def test_fastapi_takes_times_and_a_session_and_returns_a_model(database, recipe):
    async def sum_sales(since):
        return database.read(since)

    shop = recipe("FastAPI", get_session=lambda: SimpleNamespace(sum_sales=sum_sales))
    web = fastapi.testclient.TestClient(shop.app)  # It makes a loop for each request.
    for since in ("2026-05-02T10:00:00Z", "2026-05-02T10:00:00+02:00"):
        responses = [web.get("/sales", params={"since": since}).json() for _ in range(5)]
        assert responses == [{"since": since, "total": "1.50"}] * 5
    asyncio.run(shop.sales.invalidate(datetime(2026, 5, 2, 10, tzinfo=UTC)))
    database.price = Decimal(2)
    assert (web.get("/sales?since=2026-05-02T10:00:00Z").json()["total"], database.reads) == ("2", 3)


def test_an_invalidation_does_not_take_a_dependency_for_its_value():
    @zephyr_client.Client("1").cached()
    def items(shop, paging=fastapi.Depends()): ...  # noqa: B008

    with pytest.raises(TypeError, match=r"argument paging .* holds a Depends"):
        items.invalidate(1)


def test_flask_serves_the_stale_price_while_its_database_is_down_but_not_after_a_change(database, recipe):
    shop = recipe("Flask", read_price=database.read, write_price=database.write)
    web = shop.app.test_client()
    assert web.get("/prices/7").json == {"price": "1.50"}
    shop.cache.expire(shop.price.key(7), "30m")
    database.is_down = True
    assert ([web.get("/prices/7").json for _ in range(40)], database.reads) == ([{"price": "1.50"}] * 40, 2)
    assert (web.put("/prices/7", data="2").status_code, web.get("/prices/7").status_code) == (204, 500)
    database.is_down = False
    assert web.get("/prices/7").json == {"price": "2"}


def test_async_views_of_flask_share_one_client(database, caplog):
    app = flask.Flask("shop")

    @app.get("/<int:product>")
    @zephyr_client.AsyncClient(timeout=60).cached(typed=True)
    async def price(product) -> dict[str, Decimal]:
        return {"price": database.read(product)}

    assert [app.test_client().get("/7").json for _ in range(10)] == [{"price": "1.50"}] * 10
    assert (database.reads, caplog.records) == (1, [])


DJANGO = """
import django, django.conf
django.conf.settings.configure(
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}}, INSTALLED_APPS=["shop"]
)
django.setup()
from django.db import connection, transaction
from shop.models import Product

with connection.schema_editor() as editor:
    editor.create_model(Product)
product = Product.objects.create(price="1.50")
prices = [Product.price_of(product.pk), Product.price_of(product.pk)]
with transaction.atomic():
    product.price = 2
    product.save()
    prices.append(Product.price_of(product.pk))
print(*map(repr, prices), repr(Product.price_of(product.pk)), Product.price_of.stats().hits)
"""


def run_django(tmp_path, url):
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop/__init__.py").touch()
    (tmp_path / "shop/models.py").write_text(python_example("docs/web-application.md", "Caching a query"))
    return run(sys.executable, "-c", DJANGO, cwd=tmp_path, env={"ZEPHYR_URL": url})


def test_django_invalidates_when_a_change_is_committed(nodes, urls, tmp_path):
    output = run_django(tmp_path, next(iter(nodes.values())).http)
    assert output == "Decimal('1.50') " * 3 + "Decimal('2.00') 2\n"


def test_no_recipe_fails_a_request_while_the_cache_is_down(recipe, tmp_path, caplog):
    async def sum_sales(since):
        return database.read(since)

    database = Database()
    with refusing_url() as url, redirect(url):
        web = recipe("Flask", read_price=database.read, write_price=database.write).app.test_client()
        assert (web.put("/prices/7", data="2").status_code, web.get("/prices/7").json) == (204, {"price": "2"})
        assert "may be stale for 70 minutes" in caplog.text
        app = recipe("FastAPI", get_session=lambda: SimpleNamespace(sum_sales=sum_sales)).app
        assert fastapi.testclient.TestClient(app).get("/sales?since=2026-05-02T10:00:00Z").json()["total"] == "2"
        assert run_django(tmp_path, url) == "Decimal('1.50') " * 2 + "Decimal('2.00') " * 2 + "0\n"


def test_pyright_sees_the_signatures_of_cached_functions_and_methods(tmp_path):
    assemble(tmp_path)
    (tmp_path / "application.py").write_text(TYPED_APPLICATION)
    (tmp_path / "pyrightconfig.json").write_text(json.dumps({"reportUnnecessaryTypeIgnoreComment": "error"}))
    assert "0 errors" in run(PYRIGHT, "--pythonpath", sys.executable, "application.py", cwd=tmp_path)
