// Redis OM for Node.js, used as in its introduction. The argument is the server's URL.
"use strict";

const assert = require("node:assert/strict");
const { createClient } = require("redis");
const { Repository, Schema } = require("redis-om");

const FIELDS = {
  name: { type: "string" },
  text: { type: "text" },
  age: { type: "number", sortable: true },
  likes: { type: "string[]" },
  tame: { type: "boolean" },
};

async function main() {
  const client = await createClient({ url: process.argv[2] }).connect();
  for (const dataStructure of ["JSON", "HASH"]) {
    const pets = new Repository(new Schema(dataStructure, FIELDS, { dataStructure }), client);
    await pets.createIndex();
    await pets.save({ name: "Tom", text: "the cat sleeps", age: 3, likes: ["milk"], tame: false });
    await pets.save({ name: "Rex Jr.", text: "a dog is barking", age: 5, likes: ["bones", "long walks"], tame: true });
    for (const search of [
      pets.search().where("name").equals("Rex Jr."),
      pets.search().where("text").matches("barks").and("age").is.greaterThan(3),
      pets.search().where("likes").contains("long walks").or("tame").is.true(),
    ]) {
      const ages = (await search.return.all()).map((pet) => pet.age);
      assert.deepEqual(ages, [5]);
    }
    assert.equal((await pets.search().return.min("age")).name, "Tom");
    await pets.dropIndex();
  }
  await client.quit();
}

main();
