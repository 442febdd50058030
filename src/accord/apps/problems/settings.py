"""The server settings for courses, read from ``[courses]`` in the configuration file."""

from __future__ import annotations

from accord.config import AppSettings


class CourseSettings(AppSettings, frozen=True, kw_only=True):
    """Settings of courses."""

    TABLE = "courses"
    ROLES = ("judicator",)

    max_users_per_teacher: int = 2000
    """How many users the courses of one teacher may create in total.

    Every new user gets their own storage quota, so this limit bounds the storage that one teacher
    can hand out.
    """
