"""The settings of courses: the table ``courses``."""

from __future__ import annotations

from accord.config import AppSettings


class CourseSettings(AppSettings, frozen=True, kw_only=True):
    """Settings of courses."""

    TABLE = "courses"
    FORMER_TABLE = "judicator"
    ROLES = ("judicator",)

    max_users_per_teacher: int = 2000
    """How many users the courses of one teacher may create in total. Each user has a storage quota."""
