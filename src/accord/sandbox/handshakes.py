"""Reads a sandbox's attempts to open TCP connections from its router's raw socket, and answers them.

The layouts are those of RFC 791 (IP) and RFC 9293 (TCP).
"""

from __future__ import annotations

import socket
import struct

import msgspec

MAX_SYN_BYTES = 120
"""Both headers with the most options. A program sends any data of a SYN again once it is connected."""
_IP_HEADER = struct.Struct("!B7xBB2x4s4s")
"""The version and length, time to live, protocol, source and destination. Linux fills in the rest."""
_IP_VERSION_AND_LENGTH = 0x45
_TIME_TO_LIVE = 64
_TCP_HEADER = struct.Struct("!HHIIBB6x")
"""The source and destination port, sequence number, acknowledgment number, length and flags."""
_TCP_LENGTH_WITHOUT_OPTIONS = 0x50
_TCP_RST_ACK = 0x14
_CHECKSUM_OFFSET = 16

Endpoint = tuple[str, int]
"""An IPv4 address and a port."""


class Syn(msgspec.Struct, frozen=True):
    """The first packet of a connection. A retransmission is equal to it."""

    source: Endpoint
    destination: Endpoint
    sequence: int


def parse_syn(packet: bytes) -> tuple[Syn, bytes]:
    """Return an IP packet's SYN, and its TCP header. Raises struct.error if it is too short."""
    version_and_length, _, _, source, destination = _IP_HEADER.unpack_from(packet)
    segment = packet[4 * (version_and_length & 0xF) :]
    source_port, port, sequence, _, length, _ = _TCP_HEADER.unpack_from(segment)
    syn = Syn(
        source=(socket.inet_ntoa(source), source_port),
        destination=(socket.inet_ntoa(destination), port),
        sequence=sequence,
    )
    return syn, segment[: max(_TCP_HEADER.size, 4 * (length >> 4))]


def admit(raw_socket: socket.socket, syn: Syn, header: bytes) -> None:
    """Pass a SYN on to the listener, which accepts the connection. Raises OSError."""
    _send(raw_socket, syn.source, syn.destination, header)


def reject(raw_socket: socket.socket, syn: Syn) -> None:
    """Answer as a closed port does, so that ``connect`` fails with ECONNREFUSED. Raises OSError."""
    _, source_port = syn.source
    _, port = syn.destination
    acknowledgment = (syn.sequence + 1) & 0xFFFF_FFFF
    header = _TCP_HEADER.pack(
        port, source_port, 0, acknowledgment, _TCP_LENGTH_WITHOUT_OPTIONS, _TCP_RST_ACK
    )
    _send(raw_socket, syn.destination, syn.source, header)


def _send(
    raw_socket: socket.socket, source: Endpoint, destination: Endpoint, header: bytes
) -> None:
    addresses = [socket.inet_aton(address) for address, _ in (source, destination)]

    # Even a received header needs a new checksum, because a veth interface leaves it unfinished.
    segment = bytearray(header)
    struct.pack_into("!H", segment, _CHECKSUM_OFFSET, 0)
    pseudo_header = struct.pack("!4s4sHH", *addresses, socket.IPPROTO_TCP, len(segment))
    # The ones' complement sum of 16-bit words is their number modulo 0xFFFF (RFC 1071).
    checksum = -int.from_bytes(pseudo_header + segment, "big") % 0xFFFF
    struct.pack_into("!H", segment, _CHECKSUM_OFFSET, checksum)

    ip_header = _IP_HEADER.pack(
        _IP_VERSION_AND_LENGTH, _TIME_TO_LIVE, socket.IPPROTO_TCP, *addresses
    )
    raw_socket.sendto(ip_header + segment, destination)
