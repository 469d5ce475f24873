"""Every kind of stored state is either in a backup, or listed as omitted with a reason."""

import re

import pytest

from targets import REPOSITORY

CONSTANTS, FIELDS = r"const (\w+): u8\b", r"^    (?:pub\S* )?(\w+):"
#: The file, the item in it, and the pattern of its members.
SOURCES = {
    "Metadata store": ("consensus/src/metadata/machine.rs", None, CONSTANTS),
    "Routing records": ("routing/src/record/mod.rs", "mod kind", CONSTANTS),
    "Link state": ("routing/src/vhost/links.rs", "struct LinkState", FIELDS),
    "Link progress": ("routing/src/vhost/link_progress.rs", "struct LinkProgress", FIELDS),
    "Shard": ("queue/src/replica/shard.rs", "struct ShardState", FIELDS),
    "Queue index": ("queue/src/replica/index/mod.rs", "struct QueueIndex", FIELDS),
    "Stream index": ("queue/src/stream/index.rs", "struct StreamIndex", FIELDS),
    "Stream tracking": ("queue/src/stream/tracking.rs", "struct Tracking", FIELDS),
}


@pytest.mark.parametrize("store", SOURCES)
def test_stored_state_is_backed_up_or_listed_as_omitted(store):
    path, item, member = SOURCES[store]
    source = (REPOSITORY / "crates" / path).read_text()
    stored = re.findall(member, source.split(f"{item} {{")[1].split("\n}")[0] if item else source, re.M)
    page = (REPOSITORY / "crates/backup/README.md").read_text()
    rows = re.findall(rf"^\| {store} \| (.+) \| (?:Backed up|Omitted: \w).* \|$", page, re.M)
    assert stored and sorted(re.findall(r"`(\w+)`", " ".join(rows))) == sorted(stored), "back it up or omit it, and update the inventory in crates/backup/README.md"
