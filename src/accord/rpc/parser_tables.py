"""Supplies the tables of thriftpy2's parser, which it would otherwise generate for each file that it loads.

That takes 80 ms each time, and a server loads ten. PLY looks for the tables in a module ``parsetab`` beside
the grammar, and ignores them unless their signature matches the grammar.
"""

from __future__ import annotations

import marshal
import sys
import types

from thriftpy2.parser import parser as grammar

from accord import user_cache

_yacc = vars(grammar)["yacc"]
"""PLY's parser generator, as thriftpy2 imports it."""


def install_parser_tables() -> None:
    key = [user_cache.identify_file(str(module.__file__)) for module in (grammar, _yacc)]
    encoded = user_cache.get_or_compute("thrift", key, _generate_tables)
    parsetab = types.ModuleType(f"{grammar.__package__}.parsetab")
    vars(parsetab).update(marshal.loads(encoded))  # noqa: S302 - only this user can write the cache
    sys.modules[parsetab.__name__] = parsetab


def _generate_tables() -> bytes:
    parser = _yacc.yacc(module=grammar, debug=False, write_tables=False)
    reflection = _yacc.ParserReflect(vars(grammar))
    reflection.get_all()
    productions = [(p.str, p.name, p.len, p.func, p.file, p.line) for p in parser.productions]
    return marshal.dumps(
        {
            "_tabversion": _yacc.__tabversion__,
            "_lr_method": "LALR",
            "_lr_signature": reflection.signature(),
            "_lr_action": parser.action,
            "_lr_goto": parser.goto,
            "_lr_productions": productions,
        }
    )
