"""Executors, what is known of them, users, tokens and kept values: few documents, written whole."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import msgspec
from pymongo import UpdateOne
from pymongo.client_session import ClientSession

from accord.core.model.ids import ExecutorName, TokenId
from accord.core.model.serialization import Reader, carry, encode
from accord.core.model.user import Token, User
from accord.core.scheduling.executor import Credit, Executor
from accord.core.scheduling.reputation import Reliability
from accord.ports.store import KeptValue
from accord.stores.common import (
    LAST,
    ExecutorReader,
    credit_entries,
    credit_of,
    executor_of,
    same_executor,
)
from accord.stores.mongodb.database import Change, Database, Document, write

_read_reliability = Reader(Reliability)
_read_user = Reader(User)
_read_token = Reader(Token)
_read_executor = Reader(Executor)


class MongoAccounts:
    """The part of the store that keeps them."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self._known = ExecutorReader()

    def executors(self, session: ClientSession | None = None) -> list[Executor]:
        found = self._all("executors", session)
        return self._known.executors((d["document"], d["last_report"]) for d in found)

    def _all(self, collection: str, session: ClientSession | None = None) -> list[Document]:
        found = self._database[collection]
        return self._database.read(lambda: list(found.find(session=session).sort("_id")))

    def put_executor(self, executor: Executor, expected: Executor | None) -> bool:
        executors = self._database["executors"]

        def work(session: ClientSession) -> bool:
            stored = executors.find_one({"_id": executor.name}, session=session)
            if not same_executor(_executor(stored) if stored else None, expected):
                return False
            document = _carried(encode(executor), stored, _read_executor)
            change = {"$set": {"document": document}, "$max": {"last_report": executor.last_report}}
            executors.update_one({"_id": executor.name}, change, upsert=True, session=session)
            return True

        return self._database.transact(work)

    def forget_executor(self, name: ExecutorName) -> bool:
        def work(session: ClientSession) -> bool:
            self._database["reliability"].delete_many({"executor": name}, session=session)
            gone = self._database["executors"].delete_one({"_id": name}, session=session)
            return gone.deleted_count == 1

        return self._database.transact(work)

    def touch(self, seen: Mapping[ExecutorName, float]) -> None:
        changes = [UpdateOne({"_id": n}, {"$max": {"last_report": t}}) for n, t in seen.items()]
        if changes:
            executors = self._database["executors"]
            self._database.write(lambda: executors.bulk_write(changes, ordered=False))

    def reliability(self) -> list[Reliability]:
        found = [_read_reliability(d["document"]) for d in self._all("reliability")]
        return sorted(found, key=lambda record: (record.executor, record.task_class))

    def put_reliability(
        self, records: Sequence[tuple[Reliability, Reliability | None]]
    ) -> list[bool]:
        if not records:
            return []
        wanted = {"_id": {"$in": [_id_of(record) for record, _ in records]}}

        def work(session: ClientSession) -> list[bool]:
            found = self._database["reliability"].find(wanted, session=session)
            stored = {d["_id"]: d for d in found}
            there = {i: _read_reliability(d["document"]) for i, d in stored.items()}
            won, last = [], dict(there)
            for record, expected in records:
                won.append(last.get(_id_of(record)) == expected)
                if won[-1]:
                    last[_id_of(record)] = record
            changes = [
                _record(id_, record, stored.get(id_))
                for id_, record in last.items()
                if record is not there.get(id_)
            ]
            write(self._database["reliability"], changes, session)
            return won

        return self._database.transact(work)

    def add_credit(self, earned: Credit) -> None:
        changes: list[Change] = [
            UpdateOne(
                {"_id": f"{kind} {name}"},
                {"$inc": {"amount": amount}, "$setOnInsert": {"kind": kind, "name": name}},
                upsert=True,
            )
            for kind, name, amount in credit_entries(earned)
        ]
        if changes:
            self._database.transact(
                lambda session: write(self._database["credit"], changes, session)
            )

    def credit(self, session: ClientSession | None = None) -> Credit:
        found = self._all("credit", session)
        return credit_of((d["kind"], d["name"], d["amount"]) for d in found)

    def put_token(self, token: Token, user: User) -> None:
        whose = UpdateOne(
            {"_id": user.name}, {"$setOnInsert": {"document": encode(user)}}, upsert=True
        )
        fields = {"hash": token.hash, "created": token.created, "document": encode(token)}
        what = UpdateOne({"_id": token.id}, {"$set": fields}, upsert=True)

        def work(session: ClientSession) -> None:
            write(self._database["users"], [whose], session)
            write(self._database["tokens"], [what], session)

        self._database.transact(work)

    def put_user(self, user: User) -> None:
        change = {"$set": {"document": encode(user)}}
        users = self._database["users"]
        self._database.write(lambda: users.update_one({"_id": user.name}, change, upsert=True))

    def users(self) -> list[User]:
        return [_read_user(document["document"]) for document in self._all("users")]

    def tokens(self) -> list[Token]:
        return self._tokens_with()

    def token_by_hash(self, hash_: str) -> Token | None:
        return next(iter(self._tokens_with(hash=hash_)), None)

    def token_by_id(self, id_: TokenId) -> Token | None:
        return next(iter(self._tokens_with(_id=id_)), None)

    def _tokens_with(self, **wanted: str) -> list[Token]:
        order = [("created", 1), ("_id", 1)]
        found = self._database.read(lambda: list(self._database["tokens"].find(wanted, sort=order)))
        return [_read_token(document["document"]) for document in found]

    def keep(self, name: str, value: bytes) -> bytes:
        kept = self._database["kept"]
        new = {"$setOnInsert": {"value": value}}

        def work(session: ClientSession) -> bytes:
            kept.update_one({"_id": name}, new, upsert=True, session=session)
            found = kept.find_one({"_id": name}, session=session)
            return bytes(found["value"]) if found else value

        return self._database.transact(work)

    def kept(self, name: str) -> bytes | None:
        found = self._database.read(lambda: self._database["kept"].find_one({"_id": name}))
        return bytes(found["value"]) if found else None

    def kept_below(self, prefix: str, after: str = "", limit: int = 1000) -> list[KeptValue]:
        kept = self._database["kept"]
        wanted = {"_id": {"$gte": max(prefix, after), "$ne": after, "$lt": prefix + LAST}}
        found = self._database.read(lambda: list(kept.find(wanted).sort("_id").limit(limit)))
        return [KeptValue(name=one["_id"], value=bytes(one["value"])) for one in found]

    def exchange(self, name: str, value: bytes | None, expected: bytes | None) -> bool:
        kept = self._database["kept"]

        def work(session: ClientSession) -> bool:
            found = kept.find_one({"_id": name}, session=session)
            if (bytes(found["value"]) if found else None) != expected:
                return False
            if value is None:
                kept.delete_one({"_id": name}, session=session)
            else:
                change = {"$set": {"value": value}}
                kept.update_one({"_id": name}, change, upsert=True, session=session)
            return True

        return self._database.transact(work)


def _executor(document: Document) -> Executor:
    return executor_of(document["document"], document["last_report"])


def _carried(document: bytes, stored: Document | None, read: Reader[Any]) -> bytes:
    return document if stored is None else carry(document, stored["document"], read)[0]


def _id_of(record: Reliability) -> str:
    return msgspec.json.encode((record.executor, record.task_class)).decode()


def _record(id_: str, record: Reliability, stored: Document | None) -> Change:
    document = _carried(encode(record), stored, _read_reliability)
    fields = {"executor": record.executor, "document": document}
    return UpdateOne({"_id": id_}, {"$set": fields}, upsert=True)
