// Compiles every .java file below the work directory, whatever it is called, and writes the name of the class
// to run to main.class.txt. Plain javac requires a public class to match its file name, and finds no main.
// Jars there are on the class path, which it writes to class.path.txt as an option of java.
// Its arguments are options of javac.

import com.sun.source.tree.*;
import com.sun.source.util.*;
import java.io.*;
import java.nio.*;
import java.nio.charset.*;
import java.nio.file.*;
import java.util.*;
import java.util.stream.*;
import javax.lang.model.element.Modifier;
import javax.tools.*;

class Compile {
    static final Path HERE = Paths.get("");
    static final List<String> FLAGS =
        List.of("-d", ".", "-proc:none", "-implicit:none", "-Xlint:-options");

    public static void main(String[] options) throws IOException {
        List<JavaFileObject> sources = new ArrayList<>();
        String classPath = ".";
        try (Stream<Path> found = Files.walk(HERE)) {
            for (Path path : found.sorted().collect(Collectors.toList())) {
                boolean own = path.startsWith(".accord");
                if (!own && path.toString().endsWith(".java") && Files.isRegularFile(path)) {
                    checkEncoding(path);
                    sources.add(new Source(path));
                } else if (!own && path.toString().endsWith(".jar") && Files.isRegularFile(path)) {
                    classPath += ":" + path;
                }
            }
        }
        JavaCompiler compiler = ToolProvider.getSystemJavaCompiler();
        List<String> flags = new ArrayList<>(FLAGS);
        flags.addAll(List.of("-cp", classPath));
        flags.addAll(List.of(options));
        JavacTask task;
        try {
            task = (JavacTask) compiler.getTask(null, null, null, flags, null, sources);
        } catch (IllegalArgumentException badOption) {
            System.err.println(badOption.getMessage());
            System.exit(2);
            return;
        }
        Mains mains = new Mains();
        task.addTaskListener(mains);
        if (!task.call()) {
            System.exit(1);
        }
        boolean hasJars = !classPath.equals(".");
        if (mains.best == null && !hasJars) { // a jar may have it, such as that of a test runner
            System.err.println("error: no class has a method: public static void main(String[] args)");
            System.exit(1);
        }
        String quoted = classPath.replace("\\", "\\\\").replace("\"", "\\\"");
        Files.writeString(HERE.resolve("class.path.txt"), "-cp \"" + quoted + "\"");
        Files.writeString(HERE.resolve("main.class.txt"), Objects.toString(mains.best, "Main"));
    }

    /** Exits with javac's error unless a file is UTF-8. Reading it would replace the other bytes silently. */
    static void checkEncoding(Path path) throws IOException {
        ByteBuffer bytes = ByteBuffer.wrap(Files.readAllBytes(path));
        CharBuffer text = CharBuffer.allocate(bytes.capacity());
        if (StandardCharsets.UTF_8.newDecoder().decode(bytes, text, true).isError()) {
            long line = 1 + text.flip().chars().filter(character -> character == '\n').count();
            System.err.printf(
                "%s:%d: error: unmappable character (0x%02X) for encoding UTF-8%nSave the file as UTF-8.%n",
                path, line, bytes.get());
            System.exit(1);
        }
    }

    /** A file whose public class may have any name. */
    static class Source extends SimpleJavaFileObject {
        final Path path;

        Source(Path path) {
            super(path.toUri(), Kind.SOURCE);
            this.path = path;
        }

        @Override
        public String getName() {
            return path.toString();
        }

        @Override
        public CharSequence getCharContent(boolean lenient) throws IOException {
            return new String(Files.readAllBytes(path), StandardCharsets.UTF_8);
        }

        @Override
        public boolean isNameCompatible(String name, Kind kind) {
            // javac also asks whether this is package-info.java or module-info.java.
            return !name.endsWith("-info") || super.isNameCompatible(name, kind);
        }
    }

    /** Finds the class to run: one called Main, else a public one, else the first that has a main. */
    static class Mains implements TaskListener {
        String best;
        int rank;

        @Override
        public void finished(TaskEvent event) {
            if (event.getKind() != TaskEvent.Kind.PARSE) {
                return;
            }
            CompilationUnitTree unit = event.getCompilationUnit();
            String prefix = unit.getPackageName() == null ? "" : unit.getPackageName() + ".";
            lookAtAll(unit.getTypeDecls(), prefix);
        }

        void lookAtAll(List<? extends Tree> trees, String prefix) {
            for (Tree tree : trees) {
                if (tree instanceof ClassTree) {
                    ClassTree type = (ClassTree) tree;
                    look(type, prefix);
                    if (best == null) {
                        lookAtAll(type.getMembers(), prefix + type.getSimpleName() + "$");
                    }
                }
            }
        }

        void look(ClassTree type, String prefix) {
            int quality = type.getMembers().stream().mapToInt(Mains::quality).max().orElse(0);
            if (quality == 0) {
                return;
            }
            boolean open = type.getModifiers().getFlags().contains(Modifier.PUBLIC);
            int found = quality + (type.getSimpleName().contentEquals("Main") ? 2 : 0) + (open ? 1 : 0);
            if (found > rank) {
                rank = prefix.endsWith("$") ? 0 : found; // any outer class goes before an inner one
                best = prefix + type.getSimpleName();
            }
        }

        /** Ranks a main method: 8 if every Java version runs it, 4 for the newer short forms, else 0. */
        static int quality(Tree member) {
            if (!(member instanceof MethodTree)) {
                return 0;
            }
            MethodTree method = (MethodTree) member;
            if (!method.getName().contentEquals("main") || method.getParameters().size() > 1) {
                return 0;
            }
            Set<Modifier> flags = method.getModifiers().getFlags();
            boolean usual = flags.contains(Modifier.STATIC) && !method.getParameters().isEmpty();
            if (usual && !flags.contains(Modifier.PRIVATE)) {
                return 8;
            }
            return Runtime.version().feature() >= 25 ? 4 : 0;
        }
    }
}
