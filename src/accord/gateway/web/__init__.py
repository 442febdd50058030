"""The website: pages rendered on the server, readable without JavaScript.

They stand on the same functions as the API, so a page can do nothing that a token may not.
"""

API_HOME = "{% include 'api_start.html' %}"
"""The page at ``/api/``, in place of the OpenAPI library's own with inline scripts."""
API_BROWSER = "{% include 'api_browser.html' %}"
"""The page at ``/api/swagger``."""
