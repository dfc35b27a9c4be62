"""Makes a picture of a page small: a PNG of 256 colours, with nothing but Python's own library."""

import struct
import zlib
from collections import Counter

HEAD = b"\x89PNG\r\n\x1a\n"


def chunks(data):
    at = len(HEAD)
    while at < len(data):
        size, kind = struct.unpack(">I4s", data[at : at + 8])
        yield kind, data[at + 8 : at + 8 + size]
        at += 12 + size


def rows(width, height, depth, packed):
    """The lines of pixels, with PNG's filters taken off."""
    raw, line = zlib.decompress(packed), width * depth
    above = bytes(line)
    for y in range(height):
        start = y * (line + 1)
        kind, row = raw[start], bytearray(raw[start + 1 : start + 1 + line])
        for i in range(line) if kind else ():
            left, up = (row[i - depth] if i >= depth else 0), above[i]
            if kind == 1:
                guess = left
            elif kind == 2:
                guess = up
            elif kind == 3:
                guess = (left + up) // 2
            else:
                corner = above[i - depth] if i >= depth else 0
                far = (abs(up - corner), abs(left - corner), abs(left + up - 2 * corner))
                guess = (left, up, corner)[far.index(min(far))]
            row[i] = (row[i] + guess) & 255
        above = bytes(row)
        yield [above[i : i + 3] for i in range(0, line, depth)]


def palette(colours):
    """The most used colour of each neighbourhood, and for every colour the place of the nearest of them."""
    chosen = {}
    for colour, _ in colours.most_common():
        chosen.setdefault(tuple(part >> 3 for part in colour), colour)
    chosen = list(chosen.values())[:256]
    far = lambda a, b: sum((x - y) ** 2 for x, y in zip(a, b))
    return chosen, {c: min(range(len(chosen)), key=lambda i: far(chosen[i], c)) for c in colours}


def shrink(path):
    with open(path, "rb") as file:
        parts = list(chunks(file.read()))
    width, height, _, kind = struct.unpack(">IIBB", parts[0][1][:10])
    packed = b"".join(data for name, data in parts if name == b"IDAT")
    lines = list(rows(width, height, {2: 3, 6: 4}[kind], packed))
    colours, place = palette(Counter(pixel for line in lines for pixel in line))
    pixels = b"".join(b"\0" + bytes(place[pixel] for pixel in line) for line in lines)
    with open(path, "wb") as file:
        file.write(HEAD)
        for name, data in (
            (b"IHDR", struct.pack(">IIBBBBB", width, height, 8, 3, 0, 0, 0)),
            (b"PLTE", b"".join(colours)),
            (b"IDAT", zlib.compress(pixels, 9)),
            (b"IEND", b""),
        ):
            file.write(struct.pack(">I", len(data)) + name + data + struct.pack(">I", zlib.crc32(name + data)))
