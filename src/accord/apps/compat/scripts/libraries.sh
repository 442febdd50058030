# Prints the name of each library that code benchmarks assume and that is missing here, one per line.
export NODE_PATH=/usr/local/lib/node_modules:/usr/lib/node_modules:/usr/share/nodejs
check() { "${@:2}" &>/dev/null || echo "$1"; }
has_header() { g++ -x c++ -E - <<< "#if !__has_include(<$1>)"$'\n#error\n#endif'; }

for name in numpy pytest requests; do
    check $name python3 -c "import importlib.util; exit(not importlib.util.find_spec('$name'))"
done
check Boost has_header boost/any.hpp
check OpenSSL has_header openssl/md5.h
check javatuples test -e /usr/share/java/javatuples.jar
check "JUnit 5" test -e /usr/share/java/junit-platform-console.jar
check testify test -d /usr/share/gocode/src/github.com/stretchr/testify
check Test::Deep perl -MTest::Deep -e 1
check Data::Compare perl -MData::Compare -e 1
check luaunit lua -e 'require "luaunit"'
check lodash node -e 'require.resolve("lodash")'
check Jest command -v jest
check .NET test -n "$(dotnet --list-sdks 2>/dev/null)"
