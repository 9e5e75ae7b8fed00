"""s3fs, pyarrow, polars and DuckDB on files and on a partitioned Parquet data set."""

import os
from pathlib import Path

import duckdb
import duckdb_extension_httpfs
import numpy as np
import polars as pl
import pyarrow as pa
import pyarrow.dataset as ds
import pyarrow.fs
import pyarrow.parquet as pq
import pytest
import s3fs
from support import ENDPOINT, MIB, assert_becomes_cached, data, read, recipe, run_recipe, same

ROWS = 600_000
WRITABLE = ["scratch", "results"]


@pytest.fixture(scope="module")
def events(origin, tmp_path_factory):
    """Returns the table that is at s3://lake/events/. Its first file is longer than a page."""
    random, ids = np.random.default_rng(1), np.arange(ROWS)
    columns = {"id": ids, "user": ids % 10, "amount": random.integers(1000, size=ROWS)}
    noise = {name: random.random(ROWS) for name in ("x", "y")}
    table = pa.table({**columns, **noise, "day": np.maximum(1, ids // 20_000 - 26)})
    folder = tmp_path_factory.mktemp("events")
    pq.write_to_dataset(table, folder, partition_cols=["day"], row_group_size=100_000)
    assert max(path.stat().st_size for path in folder.rglob("*.parquet")) > 8 * MIB
    origin.upload("lake", "events/", folder)
    return table


def assert_equal(got, expected):
    assert got.select(expected.column_names).cast(expected.schema).sort_by("id").equals(expected)


def totals(table):
    """Returns the sum of the amounts of each user."""
    return dict(pl.from_arrow(table).group_by("user").agg(pl.col("amount").sum()).rows())


@pytest.mark.parametrize("bucket", WRITABLE)
def test_s3fs_files_and_directories(bucket):
    fs, root, body = s3fs.S3FileSystem(), f"{bucket}/s3fs", data(11 * MIB)
    with fs.open(f"{root}/a b/large", "wb", block_size=5 * MIB) as file:
        for start in range(0, len(body), MIB):
            file.write(body[start : start + MIB])
    fs.pipe({f"{root}/a b/small": b"small", f"{root}/empty": b""})
    # An append copies the old object into the first part of an upload.
    with fs.open(f"{root}/a b/large", "ab") as file:
        file.write(b"more")
    with fs.open(f"{root}/a b/large") as file:
        file.seek(-10, os.SEEK_END)
        assert file.read() == body[-6:] + b"more"
    with pytest.raises(FileExistsError):
        fs.pipe_file(f"{root}/empty", b"again", mode="create")
    fs.copy(f"{root}/a b", f"{root}/moved", recursive=True)
    fs.rm(f"{root}/a b", recursive=True)
    fs.invalidate_cache()
    assert sorted(fs.ls(root)) == [f"{root}/empty", f"{root}/moved"]
    expected = {"empty": b"", "moved/large": body + b"more", "moved/small": b"small"}
    assert same(fs.cat(fs.find(root)), {f"{root}/{name}": it for name, it in expected.items()})
    fs.rm(root, recursive=True)
    assert not fs.exists(root)


def test_s3fs_reads_parquet(events):
    assert_equal(pq.read_table("lake/events", filesystem=s3fs.S3FileSystem()), events)


def test_pyarrow_reads_an_origin(origin, events):
    pq.write_table(events, "cold.parquet")
    origin.put("lake", "cold.parquet", Path("cold.parquet").read_bytes())
    assert_becomes_cached(lambda: assert_equal(pq.read_table("s3://lake/cold.parquet"), events))
    assert_equal(pq.read_table("s3://lake/events"), events)
    wanted = (ds.field("day") == 1) & (ds.field("id") >= 500_000)
    dataset = ds.dataset("s3://lake/events", partitioning="hive")
    assert_equal(dataset.to_table(["id", "y"], filter=wanted), events.filter(wanted).select(["id", "y"]))


@pytest.mark.parametrize("bucket", WRITABLE)
def test_pyarrow_writes_a_data_set(events, bucket):
    pq.write_to_dataset(events, f"s3://{bucket}/arrow", partition_cols=["day"])
    assert_equal(pq.read_table(f"s3://{bucket}/arrow"), events)
    fs, root = pyarrow.fs.FileSystem.from_uri(f"s3://{bucket}/arrow")
    fs.create_dir(f"{root}/empty")
    found = fs.get_file_info(pyarrow.fs.FileSelector(root))
    assert sorted(it.base_name for it in found) == ["day=1", "day=2", "day=3", "empty"]
    fs.delete_dir(root)
    assert fs.get_file_info(root).type == pyarrow.fs.FileType.NotFound


def test_polars_reads_an_origin(events):
    assert_equal(pl.scan_parquet("s3://lake/events/").collect().to_arrow(), events)


@pytest.mark.parametrize("bucket", WRITABLE)
def test_polars_writes(s3, events, bucket):
    pl.from_arrow(events).lazy().sink_parquet(f"s3://{bucket}/polars/all.parquet")
    assert_equal(pl.read_parquet(f"s3://{bucket}/polars/*.parquet").to_arrow(), events)
    assert_equal(pq.read_table(pa.BufferReader(read(s3, bucket, "polars/all.parquet"))), events)


def test_duckdb(events):
    database = duckdb.connect(config={"autoinstall_known_extensions": False})
    # Installs from the package instead of downloading. DuckDB verifies the signature when it loads the file.
    (extension,) = Path(duckdb_extension_httpfs.__path__[0]).rglob("*.duckdb_extension")
    database.install_extension(str(extension))
    statements = recipe("Parquet", "sql").replace("127.0.0.1:9000", ENDPOINT.removeprefix("http://"))
    for name, variable in ("KEY_ID", "AWS_ACCESS_KEY_ID"), ("SECRET", "AWS_SECRET_ACCESS_KEY"):
        statements = statements.replace(f"{name} 'any'", f"{name} '{os.environ[variable]}'")
    assert dict(database.execute(statements).fetchall()) == totals(events)
    database.execute("CREATE VIEW events AS FROM 's3://lake/events/*/*.parquet'")
    database.execute("COPY events TO 's3://scratch/duckdb' (FORMAT parquet, PARTITION_BY day)")
    assert_equal(database.sql("FROM 's3://scratch/duckdb/**/*.parquet'").to_arrow_table(), events)
    assert_equal(pq.read_table("s3://scratch/duckdb"), events)


def test_parquet_recipe(events):
    variables = run_recipe("Parquet")
    assert dict(variables["totals"].rows()) == totals(events)
    assert_equal(variables["table"], events.filter(ds.field("day") == 2).select(["id", "amount"]))


def test_job_recipe(s3, events):
    variables = run_recipe("Data exchange between the stages of a job")
    for day in 1, 2, 3:
        assert variables["claim"](f"day-{day}") and not variables["claim"](f"day-{day}")
        variables["map_stage"](day)
    results = [variables["reduce_stage"](part) for part in range(4)]
    assert dict(pl.concat(results).rows()) == totals(events)
    variables["clean_up"]()
    assert s3.list_objects_v2(Bucket="scratch", Prefix="job-7/")["KeyCount"] == 0
