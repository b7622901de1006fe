"""The console's form that captures a database, and the page of a table."""

import pytest

from console.harness import expect
from support.connectors import ConnectorServer


@pytest.fixture
def server():
    with ConnectorServer(kinds=["source-postgres"]) as running:
        yield running


def test_a_database_is_captured_and_its_table_is_followed(console, server, postgres):
    database = postgres.create_database()
    config = postgres.config(database)
    server.create("orders")
    with postgres.connect(database) as connection:
        connection.execute("""
            CREATE TABLE orders (id int PRIMARY KEY, item text); INSERT INTO orders VALUES (1, 'teapot'), (2, 'cup');
            CREATE TABLE keyless (id int)""")
        page = console.open(server, "/console/connectors")
        console.click("Capture a database")
        url = f"postgres://postgres@127.0.0.1:{config['port']}/{database}?channel_binding=prefer"
        console.fill({"Database URL": url, "Password": config["password"]})
        console.click("Capture")
        console.see("The stream orders already exists, and is not a table.")
        console.screenshot("capture-form")
        console.fill({"Prefix of the streams": "shop_"})
        console.click("Capture")
        console.see("The table public.keyless is not captured.")
        console.see("Connected to PostgreSQL")
        console.see("The snapshot is complete")
        expect(console.rows("Tables").get_by_role("cell").last).to_have_text("2")
        console.screenshot("capture-progress")
        console.click("shop_orders")
        expect(console.rows("Rows")).to_have_count(2)
        expect(page.get_by_role("button", name="Append record")).to_have_count(0)
        connection.execute("DELETE FROM orders WHERE id = 2")
    expect(console.rows("Rows")).to_have_count(1)
    expect(console.rows("Columns").filter(has_text="item")).to_have_count(1)
    server.act(database, "pause")
    console.see("is paused or has failed")
    console.screenshot("table")
    console.check_accessibility()
    console.click("Records")
    expect(page.get_by_role("navigation", name="Pages")).to_be_visible()

    # A table that is declared after a trim lacks rows, which its source can send again.
    connector = server.connector(database)
    routes = [{**connector["streams"][0], "stream": "orders"}]
    assert server.request("PATCH", f"/v1/connectors/{database}", {"streams": routes}).status == 200
    server.append_lines("orders", [1])
    assert server.request("POST", "/v1/streams/orders:trim", {"before": "tail"}).status == 200
    console.open(server, "/console/streams/orders")
    console.click("Edit")
    console.fill({"Table": True})
    console.click("Save")
    console.see("The table began after records had been trimmed or lost")
    console.screenshot("table-incomplete")

    console.open(server, f"/console/connectors/{database}")
    console.choose("Delete")
    console.see("Its replication slot is dropped.")
