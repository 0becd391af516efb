"""A mounted folder is a real folder: its files show their own attributes, and get those that are set through Citius."""

import errno
import os
import stat
from collections.abc import Callable
from pathlib import Path

import pytest
from conftest import Mount, on_a_folder, raises, shell
from servers import Citius

pytestmark = on_a_folder
TIME_NS = 1_234_567_890_123_456_789


@pytest.mark.parametrize("write_type", ["cache-through", "async-through"])
def test_a_second_rsync_finds_nothing_to_change_in_the_folder(
    fuse, there, cluster, directory, stored, tmp_path, write_type
):
    shell(
        """mkdir -p source/{bin,private,shared}; cd source; echo run >bin/run; echo secret >private/key; echo text >shared/text
        chmod 755 bin/run; chmod 700 private; chmod 400 private/key; setfacl -m u:daemon:rw shared/text; setfacl -dm g:daemon:rx shared
        ln -s bin/run file; ln -s private directory; ln -s nothing dangling; ln -s /etc/hosts outside; ln -s .. bin/above
        find . -exec touch -hd '2001-02-03 04:05:06.123456789' {} +; touch -hd 2002-03-04 bin/run dangling private""",
        tmp_path,
    )
    for name in "bin/run", "shared":
        os.setxattr(tmp_path / "source" / name, "user.origin", b"test")
    here = fuse(f"--write-type={write_type}")
    shell(f"rsync -aAX source/ {here.path}/tree/", tmp_path)
    cluster.run("persist", directory)
    for target in stored(), there.path:
        assert shell(f"rsync -aAXni --checksum --modify-window=-1 source/ {target}/tree/", tmp_path) == ""


@pytest.mark.parametrize("promise", ["--write-type=async-through", "--write-type=must-cache", "--write-back"])
def test_a_file_keeps_its_own_rights_and_a_set_time_while_its_change_is_pending(
    fuse: Callable[..., Mount], there: Mount, cluster: Citius, directory: str, stored: Callable[[], Path], promise: str
) -> None:
    shell("echo old | tee edited appended emptied renamed; chmod 710 *; chown daemon *; setfacl -m u:bin:x *", stored())
    here = fuse(promise, "--attribute-timeout=0s")
    script = "printf E | dd of=edited conv=notrunc status=none; echo new | tee -a appended renamed >emptied"
    shell(f"{script}; touch -d @1000 *; mv renamed moved", here.path)
    shown = "stat -c '%a %Y' *"
    assert shell(shown, here.path) == shell(shown, there.path) == "710 1000\n" * 4
    cluster.run("persist", directory)
    assert shell(shown, here.path) == shell(shown, stored()) == "710 1000\n" * 4
    assert shell("stat -c %U *; getfacl * | grep bin", stored()) == "daemon\n" * 4 + "user:bin:--x\n" * 4


def test_files_show_their_own_modes_times_and_extended_attributes(fuse, stored):
    here = fuse("--attribute-timeout=0s")
    shell("mkdir -m 710 d; echo text >d/f; chmod 751 d/f", stored())
    os.utime(stored() / "d/f", ns=(TIME_NS, TIME_NS)), os.setxattr(stored() / "d/f", "user.origin", b"folder")
    with open(here / "d/new", "w"):
        assert shell("stat -c %a d d/f", here.path) == "710\n751\n"
    assert (here / "d/f").stat().st_mtime_ns == TIME_NS and os.getxattr(here / "d/f", "user.origin") == b"folder"
    os.removexattr(here / "d/f", "user.origin")
    assert os.listxattr(stored() / "d/f") == []
    for changed, seen, mode in (here.path, stored(), 0o600), (stored(), here.path, 0o640), (here.path, stored(), 0o600):
        os.chmod(changed / "d/f", mode)
        assert stat.S_IMODE((seen / "d/f").stat().st_mode) == mode


def test_a_private_file_stays_private_below_a_root_with_an_owner(here, cluster, directory, tmp_path):
    store = tmp_path / "store"
    shell("mkdir store; cd store; touch private moved program; chmod 600 private moved; chmod 755 program", tmp_path)
    os.setxattr(store / "moved", "user.origin", b"folder")
    cluster.run("mount", "add", f"{directory}/m", store)
    cluster.run("chown", "--force", "root:root", f"{directory}/m")
    shell("chmod u+x m/private; m/program", here.path)
    cluster.run("mv", f"{directory}/m/moved", f"{directory}/moved")
    assert shell("stat -c %a private", store) + shell("stat -c %a moved", here.path) == "700\n600\n"
    assert os.getxattr(here / "moved", "user.origin") == b"folder"


def test_nothing_becomes_setuid_and_owners_stay(here, stored):
    shell("mkdir d; install -m 6755 /dev/null new; touch old; chown daemon old; chmod 6755 d old", here.path)
    assert shell("stat -c '%U %a' d new old", stored()) == "root 755\n" * 3


def test_links_are_real_and_can_be_moved_and_replaced(here, there, stored):
    shell(
        "mkdir v1 v2 sub; echo text >v1/f; ln -s v1 current; ln -s v2 next; mv -T next current; ln -s v1/f link; ln v1/f hard",
        here.path,
    )
    os.rename(here / "link", here / "sub/link")
    for top in stored(), there.path:
        assert [os.readlink(top / name) for name in ("current", "sub/link")] == ["v2", "v1/f"]
    assert os.path.samefile(stored() / "hard", stored() / "v1/f")
    with raises(errno.EEXIST):
        os.link(here / "v1/f", here / "hard")
    shell("ln -f v1/f hard; rm current sub/link hard", there.path)
    assert sorted(os.listdir(stored())) == ["sub", "v1", "v2"] and (stored() / "v1/f").read_text() == "text\n"


@pytest.mark.parametrize("change", ["chmod 600 f", "touch -d 2001-02-03 f", "ln f g; rm g"])
def test_readers_and_editors_go_on_when_another_host_changes_only_attributes(fuse, there, stored, change):
    """Each such change gives a file of a folder a new version."""
    content = os.urandom(4 << 20)
    (stored() / "f").write_bytes(content)
    reading, editing = fuse("--passthrough=false"), fuse()
    with open(reading / "f", "rb", buffering=0) as reader, open(editing / "f", "r+b", buffering=0) as editor:
        assert reader.read(1) == content[:1]
        editor.write(b"edited")
        shell(change, there.path)
        assert os.pread(reader.fileno(), 9, 3 << 20) == content[3 << 20 :][:9]
    assert (stored() / "f").read_bytes() == b"edited" + content[6:]
