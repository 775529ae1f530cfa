"""Redis OM and mem0, used as in their introductions."""

import pathlib
import subprocess

import pytest
from embedding import DIMENSIONS, TEXTS, embed


@pytest.mark.parametrize("model", ["HashModel", "JsonModel"])
def test_redis_om_python(url: str, model: str) -> None:
    import redis_om

    class Pet(getattr(redis_om, model), index=True):
        owner: str = redis_om.Field(index=True)
        age: int = redis_om.Field(index=True, sortable=True)
        text: str = redis_om.Field(index=True, full_text_search=True)

    redis_om.Migrator().run()
    pets = [Pet(owner=f"user{age}@example.com", age=age, text=text).save() for age, text in enumerate(TEXTS)]
    assert Pet.get(pets[0].pk) == pets[0]
    assert Pet.find(Pet.owner == "user1@example.com").all() == [pets[1]]
    assert Pet.find((Pet.age > 1) | (Pet.text % "sleeping")).sort_by("-age").all() == [pets[2], pets[0]]
    assert Pet.find(~(Pet.age == 1)).count() == 2


def test_redis_om_node(url: str) -> None:
    subprocess.run(["node", pathlib.Path(__file__).with_name("redis_om.js"), url], check=True)


def test_mem0(url: str) -> None:
    from mem0.vector_stores.redis import RedisDB

    payloads = [{"data": text, "hash": "0", "user_id": "ann"} for text in TEXTS]
    RedisDB(url, "memories", DIMENSIONS).insert(list(map(embed, TEXTS)), payloads, ["m-0", "m-1", "m-2"])
    store = RedisDB(url, "memories", DIMENSIONS)  # Each start drops the index, and creates it again.
    assert store.search("dog", embed("dog"), 1, {"user_id": "ann"})[0].id == "m-1"
    store.delete("m-1")
    assert len(store.list({"user_id": "ann"})[0]) == 2
