# Compiles all Scala files, and writes the arguments with which java runs them. The arguments go to scalac.
set -e
shopt -s globstar nullglob
home=$(dirname "$(realpath "$(command -v scalac)")")/..
scala3_libraries=("$home"/{lib,maven2}/**/scala3-library*.jar)
if [[ $ACCORD_SCALA_SYNTAX == 2 && ${#scala3_libraries[@]} -gt 0 ]]; then
    set -- -source:3.0-migration "$@"
fi
mkdir -p .accord/classes
scalac -d .accord/classes "$@" **/*.scala
mains=$(javap .accord/classes/**/*.class | sed -nE '
    /^[a-z ]*class /{s/^[a-z ]*class ([^ <]+).*/\1/; h}
    /public static (final )?void main\(java.lang.String/{g; p}')
if [[ -z $mains ]]; then
    echo 'error: no object has a main method that returns Unit' >&2
    exit 1
fi
main=$(grep -Em1 '(^|\.)Main$' <<< "$mains" || head -n 1 <<< "$mains")
class_path=(.accord/classes "$home"/{lib,maven2}/**/scala*-library*.jar)
IFS=:
echo "-cp \"${class_path[*]}\" $main" > main.arguments.txt
