"""Saving files as a layer, and applying it."""

import io
import os
import stat

from accord.apps.workspaces.guest.layers import ChangeTracker, apply_layer


def test_extended_attributes_keep_any_name(tmp_path, monkeypatch):
    attributes = {"user.=": b"1", "user.a=b": b"\xff", "user.%3D": b"2"}
    (file := tmp_path / "file").touch()
    for name, value in attributes.items():
        os.setxattr(file, name, value)
    monkeypatch.chdir("/")
    tracker, layer = ChangeTracker(), io.BytesIO()
    tracker.record({str(file)[1:]: file.stat()}, 0, set())
    tracker.write_layer(layer, 0)
    file.unlink()
    apply_layer(io.BytesIO(layer.getvalue()))
    assert {name: os.getxattr(file, name) for name in attributes} == attributes


def test_a_file_that_a_socket_has_replaced_does_not_come_back(tmp_path, monkeypatch):
    os.mknod(file := tmp_path / "file", stat.S_IFSOCK)
    monkeypatch.chdir("/")
    tracker, layer = ChangeTracker(), io.BytesIO()
    tracker.record({str(file)[1:]: file.stat()}, 0, set())
    tracker.write_layer(layer, 0)
    file.unlink()
    file.write_text("the image's")
    apply_layer(io.BytesIO(layer.getvalue()))
    assert not file.exists()
