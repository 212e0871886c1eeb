"""Reads crime reports from a CSV file as spreadsheets save it, or generates synthetic ones."""

import calendar
import codecs
import csv
import random
import re
import time
from collections.abc import Iterator
from datetime import datetime, timedelta
from itertools import islice
from pathlib import Path
from typing import Any, Optional

Row = dict[str, Any]
MONTHS = {name.lower(): number for number, name in enumerate(calendar.month_abbr) if name}
TIME = re.compile(r"T?(\d{1,2}):(\d\d)(?::(\d\d)(?:[.,]\d+)?)?\s*(?:([AP])\.?M\.?)?\s*(?:Z|UTC|[+-]\d\d:?\d\d)?$")
DAY_AND_MONTH = re.compile(r"(\d{1,2})([-/.]) ?(\d{1,2})[-/.] ?\d{2,4}\b")
NO_VALUE = {"", "-", "NA", "N/A", "#N/A", "NAN", "NULL", "NONE"}


class Invalid(Exception):
    """The file cannot be read. The message says where and why."""


def encoding(path: Path) -> str:
    with path.open("rb") as file:
        if file.read(2) in (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE):
            return "utf-16"
        file.seek(0)
        if file.read(2) in (b"PK", b"\x1f\x8b", b"\xd0\xcf"):
            raise Invalid("it is a workbook or an archive; save or extract it as CSV")
        file.seek(0)
        try:
            for _ in codecs.iterdecode(iter(lambda: file.read(1 << 20), b""), "utf-8"):
                pass
        except UnicodeDecodeError:
            return "cp1252"
    return "utf-8-sig"


def column(name: str) -> str:
    return re.sub("[^a-z]", "", name.lower())


def records(path: Path) -> Iterator[tuple[int, dict[str, str]]]:
    """The rows after the header, with their line numbers."""
    with path.open(encoding=encoding(path), errors="replace", newline="") as file:
        # A title or a `sep=` line may precede the header.
        candidates = (
            (start, delimiter, [column(name) for name in line.split(delimiter)])
            for start, line in enumerate(islice(iter(lambda: file.readline(1 << 16), ""), 50), 1)
            for delimiter in ",;\t|"
        )
        found = next((one for one in candidates if {"date", "primarytype"} <= set(one[2])), None)
        if found is None:
            raise Invalid("no header with the columns `Date` and `Primary Type` in the first 50 lines")
        start, delimiter, header = found
        needed = max(i for i, name in enumerate(header) if name in ("date", "primarytype", "latitude", "longitude"))
        reader = csv.reader(file, delimiter=delimiter, skipinitialspace=True, strict=True)
        try:
            for values in reader:
                line, values = start + reader.line_num, [" ".join(value.split()) for value in values]
                if not any(values) or [column(value) for value in values] == header:
                    continue
                if any(values[len(header) :]) or (len(values) <= needed and values[-1] and len(values) < 6):
                    raise Invalid(f"line {line}: {len(values)} columns, but the header has {len(header)}")
                yield line, dict(zip(header, values))
        except csv.Error as error:
            raise Invalid(f"line {start + reader.line_num}: {error}; check the quotes") from None


def is_day_first(path: Path) -> bool:
    """Whether 01/02/2015 is in February, judged by all dates of the file."""
    ambiguous = None
    for line, record in records(path):
        date = record.get("date", "")
        if match := DAY_AND_MONTH.match(date):
            first, second = int(match[1]), int(match[3])
            if first > 12 or second > 12 or match[2] == ".":
                return second <= 12
            # The city's own format is the one with AM and PM.
            if first != second and not date.upper().endswith("M"):
                ambiguous = ambiguous or f"line {line}: `{date}` could start with the day or the month"
    if ambiguous:
        raise Invalid(ambiguous + "; add --dates dmy or --dates mdy")
    return False


def moment(text: str, day_first: bool) -> datetime:
    """Local time as written; a time zone is ignored."""
    if re.fullmatch(r"\d{5}([.,]\d+)?", text):
        return datetime(1899, 12, 30) + timedelta(seconds=round(float(text.replace(",", ".")) * 86400))
    text, hour, minute = text.upper(), 0, 0
    if clock := TIME.search(text):
        text, hour, minute = text[: clock.start()], int(clock[1]), int(clock[2])
        if clock[4]:
            hour = hour % 12 + (12 if clock[4] == "P" else 0)
    numbers = re.findall(r"\d+", text)
    if len(numbers) == 1 and len(numbers[0]) == 8:
        numbers = [numbers[0][:4], numbers[0][4:6], numbers[0][6:]]
    named = [MONTHS[word[:3].lower()] for word in re.findall("[A-Z]+", text) if word[:3].lower() in MONTHS]
    year = int(numbers.pop(0 if numbers and len(numbers[0]) == 4 else -1))
    year_first = text.startswith(f"{year:04}")
    month, day = named + [int(number) for number in numbers]
    if day_first and not named and not year_first:
        month, day = day, month
    if year < 100:
        year += 2000 if year < 70 else 1900
    if not 1970 <= year <= 2200:
        raise ValueError(year)
    return datetime(year, month, day, hour, minute)


def degrees(record: dict[str, str], name: str, limit: int, line: int) -> Optional[float]:
    text = record.get(name, "")
    if text.upper() in NO_VALUE:
        return None
    try:
        if abs(value := float(text.replace(",", ".").replace("\u2212", "-"))) <= limit:
            return value
    except ValueError:
        pass
    raise Invalid(f"line {line}: the {name} `{text}` is not a number from -{limit} to {limit}")


def read(path: Path, order: str) -> Iterator[Row]:
    """`order` is `dmy`, `mdy`, or empty to detect it."""
    day_first = order == "dmy" if order else is_day_first(path)
    for line, record in records(path):
        date, kind = record.get("date", ""), record.get("primarytype", "").upper()
        try:
            seconds = calendar.timegm(moment(date, day_first).timetuple())
        except (ValueError, IndexError):
            raise Invalid(f"line {line}: `{date}` is not a date, as in 10/18/2015 11:50:00 PM") from None
        if not 0 < len(kind) <= 100 or "\\" in kind or not kind.isprintable():
            raise Invalid(f"line {line}: `Primary Type` must be 1 to 100 printable characters without backslashes")
        place = {"lat": degrees(record, "latitude", 90, line), "lon": degrees(record, "longitude", 180, line)}
        yield {"id": record.get("id", ""), "time": seconds, "type": kind, **place}


def generate(count: int) -> Iterator[Row]:
    """Made-up reports of the last three days. One in ten has no coordinates."""
    dice, now = random.Random(count), int(time.time())
    kinds = {"THEFT": 21, "BATTERY": 19, "CRIMINAL DAMAGE": 12, "NARCOTICS": 9, "ASSAULT": 7, "BURGLARY": 5}
    centers = [(41.88, -87.65), (41.87, -87.73), (41.76, -87.62), (41.78, -87.68), (41.96, -87.69)]
    for number in range(count):
        lat, lon = dice.choice(centers)
        place = {"lat": round(dice.gauss(lat, 0.03), 5), "lon": round(dice.gauss(lon, 0.02), 5)}
        yield {
            "id": f"synthetic-{number}",
            "time": now - 259200 + number * 259200 // count,
            "type": dice.choices(list(kinds), list(kinds.values()))[0],
            **({"lat": None, "lon": None} if number % 10 == 9 else place),
        }
