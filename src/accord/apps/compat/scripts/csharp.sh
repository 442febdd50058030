# Compiles all C# files as the debug build of a new .NET console project, and writes .accord/run.sh to run it.
# It calls the compiler itself, because MSBuild takes several seconds. Without .NET, it uses Mono.
set -e
shopt -s globstar
if sdk=$(dotnet --list-sdks 2>/dev/null | tail -1) && [[ $sdk ]]; then
    root=${sdk#*[}
    root=${root%/sdk]}
    version=${sdk%% *}
    major=${version%%.*}
    packs=("$root"/packs/Microsoft.NETCore.App.Ref/"$major".*)
    libraries=("${packs[-1]}"/ref/*/*.dll)
    printf 'global using System%s;\n' '' .Collections.Generic .IO .Linq .Net.Http .Threading .Threading.Tasks > .accord/usings.cs
    printf '{"runtimeOptions": {"framework": {"name": "Microsoft.NETCore.App", "version": "%s.0.0"}}}' "$major" > main.runtimeconfig.json
    echo 'exec dotnet main.dll "$@"' > .accord/run.sh
    exec dotnet "$root/sdk/$version/Roslyn/bincore/csc.dll" -nologo -nostdlib -nullable:annotations \
        '-define:DEBUG;TRACE' -debug:portable -out:main.dll "${libraries[@]/#/-r:}" .accord/usings.cs **/*.cs
fi
# Mono ignores a failed Debug.Assert unless a listener acts on it.
cat > .accord/listener.cs <<'END'
public class AssertionListener : System.Diagnostics.TraceListener {
    public override void Write(string message) {}
    public override void WriteLine(string message) {}
    public override void Fail(string message, string detail) {
        System.Console.Error.WriteLine("Process terminated. Assertion failed.\n" + message);
        System.Environment.Exit(134);
    }
}
END
echo '<configuration><system.diagnostics><trace><listeners><clear/><add name="fail" type="AssertionListener, main"/>
</listeners></trace></system.diagnostics></configuration>' > main.exe.config
echo 'exec mono main.exe "$@"' > .accord/run.sh
exec mcs '-define:DEBUG;TRACE' -r:System.Numerics.dll -out:main.exe .accord/listener.cs **/*.cs
