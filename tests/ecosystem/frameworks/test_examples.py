"""Frameworks, used as in their introductions. Each test imports its own, since that takes seconds."""

import operator
import struct
from typing import Annotated, TypedDict

import pytest
from embedding import DIMENSIONS, TEXTS, embed


@pytest.mark.parametrize("storage", ["hash", "json"])
def test_redisvl_index(url: str, storage: str) -> None:
    from redisvl.index import SearchIndex
    from redisvl.query import AggregateHybridQuery, CountQuery, FilterQuery, RangeQuery, TextQuery, VectorQuery
    from redisvl.query.filter import Geo, GeoRadius, Num, Tag, Text
    from redisvl.query.hybrid import HybridQuery

    kinds = {"owner": "tag", "text": "text", "age": "numeric", "home": "geo"}
    fields = [{"name": name, "type": kind} for name, kind in kinds.items()]
    fields.append({"name": "vector", "type": "vector", "attrs": {"dims": DIMENSIONS, "algorithm": "flat"}})
    schema = {"index": {"name": "pets", "prefix": "pet", "storage_type": storage}, "fields": fields}
    SearchIndex.from_dict(schema, redis_url=url).create(overwrite=True)
    index = SearchIndex.from_existing("pets", redis_url=url)
    for age, text in enumerate(TEXTS):
        vector = embed(text) if storage == "json" else struct.pack(f"<{DIMENSIONS}f", *embed(text))
        index.load([{"owner": f"user-{age}", "text": text, "age": age, "home": f"{age},50", "vector": vector}])

    dog = embed("dog")
    for query in [
        VectorQuery(dog, "vector", ["text"], num_results=1),
        VectorQuery(embed("cat"), "vector", ["text"], Tag("owner") == "user-1"),
        RangeQuery(dog, "vector", ["text"], distance_threshold=0.1),
        FilterQuery((Num("age") > 0) & (Text("text") % "bark*"), ["text"]),
        FilterQuery(Geo("home") == GeoRadius(1, 50, 10, "km"), ["text"]),
        TextQuery("barks", "text", return_fields=["text"], stopwords=None),
        AggregateHybridQuery("barks", "text", dog, "vector", num_results=1, return_fields=["text"], stopwords=None),
    ]:
        assert [found["text"] for found in index.query(query)] == [TEXTS[1]], str(query)
    for method in "RRF", "LINEAR":
        options = {"combination_method": method, "filter_expression": Num("age") > 0, "yield_vsim_score_as": "near"}
        query = HybridQuery("barks", "text", dog, "vector", return_fields=["text"], stopwords=None, **options)
        rows = index.query(query)
        assert [row["text"] for row in rows] == [TEXTS[1], TEXTS[2]]
        assert float(rows[0]["near"]) > float(rows[1]["near"])
    assert index.query(CountQuery(Tag("owner") != "user-1")) == 2
    assert index.clear() == 3
    index.delete()
    assert not index.exists()


def test_redisvl_cache_and_router(url: str) -> None:
    from redisvl.extensions.cache.llm import SemanticCache
    from redisvl.extensions.router import Route, SemanticRouter
    from redisvl.utils.vectorize import CustomVectorizer

    vectorizer = CustomVectorizer(embed)
    cache = SemanticCache(name="answers", redis_url=url, vectorizer=vectorizer, ttl=600)
    cache.store("what does a cat say?", "meow")
    assert cache.check("the sound of a cat")[0]["response"] == "meow"
    assert cache.check("the sound of a dog") == []
    routes = [Route(name=text, references=[text, f"{text} again"]) for text in TEXTS]
    assert SemanticRouter(name="topics", routes=routes, vectorizer=vectorizer, redis_url=url)("dog").name == TEXTS[1]


def test_langchain_vector_store(url: str) -> None:
    from langchain_core.embeddings import DeterministicFakeEmbedding
    from langchain_redis import RedisConfig, RedisVectorStore
    from redisvl.query.filter import Tag

    config = RedisConfig(index_name="pets", redis_url=url, metadata_schema=[{"name": "place", "type": "tag"}])
    store = RedisVectorStore(DeterministicFakeEmbedding(size=1536), config=config)
    store.add_texts(TEXTS, [{"place": place} for place in ("house", "yard", "tree")])
    assert store.similarity_search_with_score(TEXTS[1], k=2)[0][0].page_content == TEXTS[1]
    assert store.similarity_search(TEXTS[1], filter=Tag("place") == "tree")[0].page_content == TEXTS[2]
    assert len(store.max_marginal_relevance_search(TEXTS[0], k=2)) == 2


def test_langchain_history(url: str) -> None:
    from langchain_redis import RedisChatMessageHistory

    history = RedisChatMessageHistory("user-1", redis_url=url)
    for text in TEXTS:
        history.add_user_message(text)
    assert [message.content for message in history.messages] == TEXTS
    assert len(history.search_messages("dog")) == 1
    history.clear()
    assert history.messages == []


def test_langgraph_checkpointer(url: str) -> None:
    from langgraph.checkpoint.redis import RedisSaver
    from langgraph.graph import StateGraph

    class State(TypedDict):
        said: Annotated[list[str], operator.add]

    builder = StateGraph(State).add_node("answer", lambda _: {"said": ["yes"]}).set_entry_point("answer")
    thread = {"configurable": {"thread_id": "thread-1"}}
    for turn, text in enumerate(TEXTS, 1):
        with RedisSaver.from_conn_string(url) as saver:
            saver.setup()
            graph = builder.compile(checkpointer=saver)
            assert graph.invoke({"said": [text]}, thread)["said"][::2] == TEXTS[:turn]
            assert len(list(graph.get_state_history(thread))) == 3 * turn


def test_langgraph_store(url: str) -> None:
    from langgraph.store.redis import RedisStore

    index = {"dims": DIMENSIONS, "embed": lambda texts: list(map(embed, texts)), "fields": ["text"]}
    with RedisStore.from_conn_string(url, index=index) as store:
        store.setup()
        for number, text in enumerate(TEXTS):
            store.put(("memories", "ann"), f"note-{number}", {"text": text})
        assert store.get(("memories", "ann"), "note-2").value == {"text": TEXTS[2]}
        assert store.search(("memories",), query="dog", limit=1)[0].key == "note-1"
        assert store.list_namespaces() == [("memories", "ann")]
        store.delete(("memories", "ann"), "note-1")
        assert len(store.search(("memories", "ann"))) == 2


def test_litellm(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    from litellm.caching.redis_semantic_cache import RedisSemanticCache

    monkeypatch.setattr(RedisSemanticCache, "_get_embedding", lambda _, text, *__, **___: embed(text))
    cache = RedisSemanticCache(redis_url=url, similarity_threshold=0.8)
    cache.set_cache("key", '{"answer": "meow"}', messages=[{"role": "user", "content": "what does a cat say?"}])
    assert cache.get_cache("key", messages=[{"role": "user", "content": "the sound of a cat"}]) == {"answer": "meow"}
    assert cache.get_cache("key", messages=[{"role": "user", "content": "the sound of a dog"}]) is None


def test_the_commands_of_spring_ai(url: str) -> None:
    """Spring AI itself does not run here. These are the commands in the source of its RedisVectorStore."""
    import redis
    from redis.commands.search.query import Query

    client = redis.Redis.from_url(url)
    assert not client.execute_command("FT._LIST")
    definition = f"""spring-ai-index ON JSON PREFIX 1 embedding: SCHEMA $.content AS content TEXT WEIGHT 1.0
        $.embedding AS embedding VECTOR HNSW 6 DIM {DIMENSIONS} DISTANCE_METRIC COSINE TYPE FLOAT32
        $.country AS country TAG $.year AS year NUMERIC"""
    client.execute_command("FT.CREATE", *definition.split())
    for year, text in enumerate(TEXTS, 2019):
        document = {"embedding": embed(text), "content": text, "country": "UK", "year": year}
        assert client.json().set(f"embedding:{year}", "$", document)

    def nearest(condition: str, text: str) -> list[str]:
        query = Query(f"{condition}=>[KNN 5 @embedding $BLOB AS vector_score]").sort_by("vector_score").paging(0, 5)
        query.return_fields("country", "year", "embedding", "content", "vector_score").dialect(2)
        found = client.ft("spring-ai-index").search(query, {"BLOB": struct.pack(f"<{DIMENSIONS}f", *embed(text))})
        return [document.content for document in found.docs if float(document.vector_score) < 0.5]

    recent = "(@country:{UK | NL} @year:[2020 inf])"
    assert (nearest("*", "cat"), nearest(recent, "cat"), nearest(recent, "dog")) == ([TEXTS[0]], [], [TEXTS[1]])
    assert client.execute_command("JSON.DEL", "embedding:2020") == 1
    assert nearest("*", "dog") == []
