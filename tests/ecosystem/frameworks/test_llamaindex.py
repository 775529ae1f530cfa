"""LlamaIndex's vector store, used as in its introduction."""

from embedding import DIMENSIONS, TEXTS, embed
from llama_index.core.schema import NodeRelationship, RelatedNodeInfo, TextNode
from llama_index.core.vector_stores import MetadataFilter, MetadataFilters, VectorStoreQuery
from llama_index.vector_stores.redis import RedisVectorStore
from redisvl.schema import IndexSchema


def test_vector_store(url: str) -> None:
    fields = [
        {"name": "id", "type": "tag"},
        {"name": "doc_id", "type": "tag"},
        {"name": "text", "type": "text"},
        {"name": "page", "type": "numeric"},
        {"name": "vector", "type": "vector", "attrs": {"dims": DIMENSIONS, "algorithm": "hnsw"}},
    ]
    schema = IndexSchema.from_dict({"index": {"name": "pages", "prefix": "page"}, "fields": fields})
    store = RedisVectorStore(schema=schema, redis_url=url, overwrite=True)
    for page, text in enumerate(TEXTS):
        source = {NodeRelationship.SOURCE: RelatedNodeInfo(node_id=f"book-{page}")}
        store.add([TextNode(text=text, embedding=embed(text), metadata={"page": page}, relationships=source)])

    def nearest(filters: MetadataFilters | None = None) -> str:
        return store.query(VectorStoreQuery(query_embedding=embed("dog"), filters=filters)).nodes[0].text

    assert nearest() == TEXTS[1]
    assert nearest(MetadataFilters(filters=[MetadataFilter(key="page", value=1, operator=">")])) == TEXTS[2]
    store.delete("book-1")
    assert nearest() != TEXTS[1]
    store.delete_index()
