"""Which files ``code=`` ships, as ``list_code`` shows them."""

from __future__ import annotations

import json
import os
import shutil
import sys
import zipfile
from base64 import b64encode
from types import ModuleType

import pytest
from cryptography.hazmat.primitives import serialization as formats
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

from pyswarm import InvalidArgument, blocking, list_code
from pyswarm._api.daemon import paths
from pyswarm._api.daemon.process import DASHBOARD_URL_FILE
from pyswarm._api.sdk.workloads.code_files import pack
from pyswarm._core.backups import layout


@pytest.fixture(autouse=True)
def home(tmp_path_factory, monkeypatch):
    """Hide the Git configuration of whoever runs the tests."""
    monkeypatch.setenv("HOME", str(path := tmp_path_factory.mktemp("home")))
    monkeypatch.setenv("USERPROFILE", str(path))
    monkeypatch.delenv("XDG_CONFIG_HOME", raising=False)
    return path


def create(root, names, text=""):
    for name in names.split():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)


def listed(*code) -> str:
    return " ".join(name for name, _ in list_code(code))


def module(name, file=None, path=()):
    created = ModuleType(name)
    created.__file__, created.__path__ = file and str(file), [*map(str, path)]
    return created


def test_code_that_is_too_large_is_listed_with_its_sizes(tmp_path):
    create(tmp_path, "b a/c", "abc")
    os.truncate(tmp_path / "b", 2**30)
    assert list_code([tmp_path]) == [("a/c", 3), ("b", 2**30)]
    with pytest.raises(InvalidArgument, match="must be a list"):
        list_code(str(tmp_path))


def test_the_state_of_a_daemon_outside_a_swarm_is_never_shipped(tmp_path):
    create(tmp_path, f"host.json daemon/{paths.LOCK} daemon/{DASHBOARD_URL_FILE}")
    assert listed(tmp_path) == "host.json"
    with pytest.raises(InvalidArgument, match="state directory"):
        listed(tmp_path / "daemon" / DASHBOARD_URL_FILE)


def test_state_directories_and_backups_are_never_shipped(tmp_path):
    create(tmp_path, "app/keys app/log/today app/raft/a app/state")
    create(tmp_path, ".pyswarmignore", "!state\n!state/**")
    create(tmp_path, f"stream/{layout.LOG}/a stream/{layout.SNAPSHOTS}/a", layout.MAGIC.decode())
    with blocking.Cluster.open_or_init(tmp_path / "state") as cluster:
        cluster.backup(tmp_path / "copy")
        assert listed(tmp_path) == "app/keys app/log/today app/raft/a app/state"
    for name in ("state", "state/keys", "state/raft", "copy", "copy/state", "stream/log/a"):
        with pytest.raises(InvalidArgument, match="state directory or a backup"):
            listed(tmp_path / name)


@pytest.mark.parametrize("format", ["tar", "gztar", "bztar", "xztar", "zip"])
def test_an_archive_of_a_backup_is_never_shipped(tmp_path, format, caplog):
    create(tmp_path, "data/keys backup/a", "text")
    create(tmp_path, f"backup/{layout.LOG}/a", layout.MAGIC.decode())
    data, backup = (
        shutil.make_archive(tmp_path / "code" / name, format, tmp_path / name)
        for name in ("data", "backup")
    )
    os.rename(backup, backup := tmp_path / "code" / os.path.basename(backup).upper())
    assert listed(tmp_path / "code") == os.path.basename(data)
    assert backup.name in caplog.text
    with pytest.raises(InvalidArgument, match="state directory or a backup"):
        listed(backup)
    os.truncate(data, 40)  # a damaged archive is an ordinary file
    assert listed(data) == os.path.basename(data)


@pytest.mark.parametrize(
    ("patterns", "expected"),
    [
        ("#a.py", "a.py d/a.py d/b.log d/e/c.log"),
        ("*.log !c.log", "a.py d/a.py d/e/c.log"),
        ("/a.py e/ b.log/", "d/a.py d/b.log"),
        ("d/ !d/a.py", "a.py"),
        ("d/** !d/a.py", "a.py d/a.py"),
        ("d/* !d/e", "a.py d/e/c.log"),
        ("* !*/ !*.py", "a.py d/a.py"),
        ("*.log !d/", "a.py d/a.py"),
        ("* !d !d/**", "d/a.py d/b.log d/e/c.log"),
        ("d/**/", "a.py d/a.py d/b.log"),
        ("[[:alpha:]].log", "a.py d/a.py"),
        ("**/*.log !.known/", "a.py d/.known/f.py d/a.py"),
    ],
)
def test_an_ignore_file_has_the_syntax_of_gitignore(tmp_path, patterns, expected):
    create(tmp_path, "a.py d/a.py d/b.log d/e/c.log d/.known/f.py d/.known/.env")
    for encoding in ("utf-8", "utf-8-sig", "utf-16"):
        (tmp_path / ".pyswarmignore").write_text(patterns.replace(" ", " \r\n"), encoding)
        assert listed(tmp_path) == expected


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"])
def test_an_ignore_file_may_be_concatenated_from_files_in_any_unicode_encoding(tmp_path, encoding):
    create(tmp_path, "a.py key data")
    (tmp_path / ".pyswarmignore").write_bytes("key\r\n".encode(encoding) + "data".encode(encoding))
    assert listed(tmp_path) == "a.py"


@pytest.mark.parametrize(("first", "second"), [("utf-8", "utf-16-le"), ("utf-16", "utf-8")])
def test_an_ignore_file_with_mixed_encodings_is_refused(tmp_path, first, second):
    create(tmp_path, "a.py key data")
    (tmp_path / ".pyswarmignore").write_bytes("data\n".encode(first) + "key\n".encode(second))
    with pytest.raises(InvalidArgument, match="pyswarmignore is not valid"):
        listed(tmp_path)


def test_patterns_match_both_composed_and_decomposed_accents(tmp_path):
    create(tmp_path, "a.py cle\u0301 priv\xe9")
    (tmp_path / ".pyswarmignore").write_text("cl\xe9\nprive\u0301", "utf-8")
    assert listed(tmp_path) == "a.py"


@pytest.mark.parametrize("name", [".pyswarmignore.txt", ".PyswarmIgnore"])
def test_a_misnamed_ignore_file_is_refused(tmp_path, name):
    create(tmp_path, f"key {name}", "key")
    with pytest.raises(InvalidArgument, match=f"{name}' would have no effect"):
        listed(tmp_path)


def test_an_inner_ignore_file_overrides_an_outer_one(tmp_path):
    create(tmp_path, "build/a d/build/a d/build/b.log")
    (tmp_path / "link").symlink_to("d")
    create(tmp_path, ".pyswarmignore", "build/\n*.log\nlink")
    create(tmp_path, "d/.pyswarmignore", "!/build/")
    assert listed(tmp_path) == "d/build/a"
    (tmp_path / "d/.pyswarmignore").write_bytes(b"caf\xe9")
    with pytest.raises(InvalidArgument, match=r"d/\.pyswarmignore is not valid"):
        listed(tmp_path)


@pytest.mark.parametrize("comment", ["café".encode("latin-1"), "日志".encode("gbk"), b"\x1b[0m"])
def test_a_gitignore_need_not_be_utf_8(tmp_path, comment):
    create(tmp_path, "shop/a.py shop/b.log shop/privé")
    (tmp_path / ".gitignore").write_bytes(b"# %b\n%b\n*.log\npriv\xc3\xa9" % (comment, comment))
    assert listed(tmp_path / "shop") == "a.py"


def test_gitignore_files_apply_from_the_top_of_the_repository(tmp_path):
    create(tmp_path, ".gitignore", "*.py")  # it belongs to no repository of this project
    top = tmp_path / "project"
    create(top, ".git/HEAD src/shop/__init__.py src/shop/local.py src/shop/db.sqlite3")
    create(top, "src/shop/a_pb2.py src/shop/seed.sqlite3 src/shop/.env.example")
    create(top, ".gitignore", "*.sqlite3\n*_pb2.py\n!.env.example\n[z-a]\n\\")
    create(top, "src/.gitignore", "/shop/local.py\n!seed.sqlite3")
    shop = module("shop", top / "src/shop/__init__.py", [top / "src/shop"])
    assert listed(shop) == listed(top / "src/shop") == "shop/__init__.py shop/seed.sqlite3"
    create(top, ".pyswarmignore", "!*_pb2.py\nseed.*")
    assert listed(shop) == "shop/__init__.py shop/a_pb2.py"


@pytest.mark.parametrize("is_worktree", [False, True])
def test_the_other_ignore_files_of_git_apply_too(tmp_path, home, is_worktree):
    top = tmp_path / ("branch" if is_worktree else "main")
    create(tmp_path, "main/.git/info/exclude", "/shop/local.py\nkept.py")
    create(tmp_path, "main/.git/worktrees/branch/commondir", "../..\n")
    create(tmp_path, "branch/.git", "gitdir: ../main/.git/worktrees/branch\n")
    create(top, "shop/local.py shop/kept.py shop/a.notes shop/b.dump")
    create(top, ".gitignore", "!kept.py")
    create(home, ".config/git/ignore", "*.notes")
    assert listed(top / "shop") == "b.dump kept.py"
    create(home, ".gitconfig", '[core]\n\texcludesFile = "~/my ignores" # all projects\n')
    (home / "my ignores").write_text("*.dump")
    assert listed(top) == "shop/a.notes shop/kept.py"


@pytest.mark.parametrize("pattern", ["*", "/*", "build/", "site"])
def test_a_named_item_is_shipped_although_git_ignores_it(tmp_path, pattern):
    create(tmp_path, ".git/HEAD build/site/a.py build/site/credentials.json")
    create(tmp_path, ".gitignore", f"{pattern}\ncredentials.json")
    assert listed(tmp_path / "build/site") == "a.py"
    assert listed(tmp_path / "build/site/credentials.json") == "credentials.json"


@pytest.mark.parametrize("site", ["vendor", ".venv/site-packages"])
def test_an_installed_distribution_keeps_its_keys_and_ignored_files(tmp_path, site):
    create(tmp_path, ".gitignore", "*.so")
    create(tmp_path / site, "lib/__init__.py lib/fast.so lib/test.key")
    create(tmp_path / site, "lib-1.dist-info/RECORD", "lib/__init__.py,,")
    for item in tmp_path / site, tmp_path / site / "lib":
        assert "lib/fast.so lib/test.key" in listed(item) and pack([item])


def test_a_key_is_refused_unless_it_is_named(tmp_path):
    create(tmp_path, "a.py id_rsa.pub id_rsa PROD.ENV")
    create(tmp_path, "account.json", '{"key": "-----BEGIN PRIVATE KEY-----\\nMIIE"}')
    create(tmp_path, ".pyswarmignore", "!*\n!*.json")
    with pytest.raises(InvalidArgument, match=r"PROD.ENV', .*account.json', .*id_rsa'\n"):
        pack([tmp_path])
    create(tmp_path, ".pyswarmignore", "!account.json\nPROD.ENV")
    assert pack([tmp_path, tmp_path / "id_rsa"]) == pack([tmp_path / "id_rsa", tmp_path])


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-be", "utf-32"])
def test_a_key_is_refused_in_any_encoding(tmp_path, encoding):
    (tmp_path / "deploy.txt").write_text("-----BEGIN PRIVATE KEY-----\r\nMIIE", encoding)
    with pytest.raises(InvalidArgument, match="look like private keys"):
        pack([tmp_path])


def refused(directory, name: str, data: bytes) -> bool:
    (directory / name).write_bytes(data)
    try:
        return not pack([directory])
    except InvalidArgument as error:
        return name in error.message
    finally:
        (directory / name).unlink()


def test_a_key_is_refused_in_der_and_in_base64_but_its_public_half_is_not(tmp_path):
    der, pem, plain = formats.Encoding.DER, formats.Encoding.PEM, formats.NoEncryption()
    pkcs8, traditional = formats.PrivateFormat.PKCS8, formats.PrivateFormat.TraditionalOpenSSL
    older = ec.generate_private_key(ec.SECP256R1()), rsa.generate_private_key(65537, 2048)
    for key in older:
        assert refused(tmp_path, "k.der", key.private_bytes(der, traditional, plain))
    for key in (*older, ed25519.Ed25519PrivateKey.generate()):
        for lock in plain, formats.BestAvailableEncryption(b"password"):
            assert refused(tmp_path, "k.der", key.private_bytes(der, pkcs8, lock))
            encoded = b64encode(key.private_bytes(pem, pkcs8, lock))
            assert refused(tmp_path, "admin.conf", b"client-key-data: " + encoded)
        public = key.public_key().public_bytes
        info = formats.PublicFormat.SubjectPublicKeyInfo
        assert not refused(tmp_path, "k.der", public(der, info))
        assert not refused(tmp_path, "k.yml", b64encode(public(pem, info)))


@pytest.mark.parametrize(
    ("name", "text", "is_secret"),
    [
        ("env.production", "\ufeff# the shop\n\nDB_PASSWORD=hunter2\n", True),
        ("prod.env.bak", "export TOKEN=1", True),
        ("cluster", "kind: Config\nusers:\n- user:\n    token: abcdef.0123456789\n", True),
        ("credentials", f"[default]\naws_secret_access_key = {'x' * 40}\n", True),
        ("env.py", "DEBUG=True", False),
        ("env.example", "DB_PASSWORD=", False),
        ("env.yml", "# A=1\nname: shop", False),
        ("build-env.sh", "#!/bin/sh\nset -e\nA=1", False),
        ("environment.txt", "A=1", False),
        ("cluster.j2", "kind: Config\nusers:\n- user:\n    token: {{ token }}\n", False),
        ("model.py", "kind: Config\ntoken: Optional[str]", False),
        ("s3.py", "client(aws_secret_access_key=key)", False),
    ],
)
def test_credentials_are_told_from_files_that_resemble_them(tmp_path, name, text, is_secret):
    assert refused(tmp_path, name, text.encode()) == is_secret


def test_an_installed_package_brings_the_rest_of_its_distribution(tmp_path):
    needed = "_img.so art-1.dist-info/METADATA art.libs/z.so img/.data/a img/__init__.py"
    installed = f"{needed} art-1.dist-info/direct_url.json img/.env ../script"
    create(site := tmp_path / "site", f"{installed} other.py other-1.dist-info/METADATA")
    create(site, "art-1.dist-info/RECORD", f"{installed} deleted.py ".replace(" ", ",,\n"))
    assert listed(module("img", site / "img/__init__.py", [site / "img"])) == needed
    assert listed(module("other", site / "other.py")) == "other.py"


def test_other_modules_of_a_distribution_are_never_left_out_for_their_size(tmp_path):
    create(tmp_path, names := "a.libs/z.so a.py models/large ")
    create(tmp_path, "a-1.dist-info/RECORD", names.replace(" ", ",,\n"))
    os.truncate(tmp_path / "models/large", 2**25)
    code = [module("a", tmp_path / "a.py")]
    assert listed(*code) == "a.libs/z.so a.py models/large"
    with pytest.raises(InvalidArgument, match="bytes of code") as refusal:
        pack(code)
    assert f"{tmp_path}/models/large takes 32.0 MiB" in refusal.value.hint
    assert f"installed with {tmp_path}/a.py; pass that path" in refusal.value.hint
    assert listed(tmp_path / "a.py") == "a.py"


def test_an_editable_package_in_a_namespace_brings_its_metadata(tmp_path, monkeypatch):
    create(project := tmp_path / "my project", "lib/__init__.py")
    origin = json.dumps({"url": project.as_uri(), "dir_info": {"editable": True}})
    create(tmp_path / "site/tools-1.dist-info", "METADATA direct_url.json", origin)
    monkeypatch.syspath_prepend(tmp_path / "site")
    monkeypatch.setitem(sys.modules, "acme", module("acme", path=["finder.__path_hook__"]))
    tools = module("acme.tools", project / "lib/__init__.py", [project / "lib"])
    assert listed(tools) == "acme/tools/__init__.py tools-1.dist-info/METADATA"
    create(project, "_fast.so tools.libs/z.so settings.py tests/__init__.py")
    create(tmp_path / "site/tools-1.dist-info", "top_level.txt", "acme\n_fast\ntests")
    files = [name for name in listed(tools).split() if "dist-info" not in name]
    assert files == ["_fast.so", "acme/tools/__init__.py", "tools.libs/z.so"]


def test_an_egg_info_directory_names_the_other_modules(tmp_path):
    create(tmp_path, "a.py b.py c.py a.egg-info/top_level.txt", "a\nb")
    assert listed(module("a", tmp_path / "a.py")) == "a.egg-info/top_level.txt a.py b.py"


def test_a_wheel_is_unpacked_or_refused(tmp_path):
    with zipfile.ZipFile(path := tmp_path / "a.whl", "w") as wheel:
        wheel.writestr("a-1.data/purelib/a.py", "")
    assert listed(path) == "a.py a.whl"
    with zipfile.ZipFile(path, "a") as wheel:
        wheel.writestr("../b.py", "")
    create(tmp_path, "text.whl")
    for invalid in (path, tmp_path / "text.whl"):
        with pytest.raises(InvalidArgument, match="not a valid wheel"):
            listed(invalid)
