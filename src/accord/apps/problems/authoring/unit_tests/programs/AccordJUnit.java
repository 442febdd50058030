// Runs the JUnit test with the given class and name, or all tests, and writes JUnit XML to accord-reports.
// JUnit's own console launcher cannot select a test by its name in that report, and its options change.

import java.io.PrintWriter;
import java.nio.file.Paths;
import java.util.Set;
import org.junit.platform.engine.FilterResult;
import org.junit.platform.engine.TestDescriptor;
import org.junit.platform.engine.discovery.DiscoverySelectors;
import org.junit.platform.engine.support.descriptor.MethodSource;
import org.junit.platform.launcher.PostDiscoveryFilter;
import org.junit.platform.launcher.core.LauncherDiscoveryRequestBuilder;
import org.junit.platform.launcher.core.LauncherFactory;
import org.junit.platform.reporting.legacy.xml.LegacyXmlReportGeneratingListener;

public class AccordJUnit {
    public static void main(String[] args) {
        LauncherDiscoveryRequestBuilder request = LauncherDiscoveryRequestBuilder.request();
        if (args.length == 0) {
            request.selectors(DiscoverySelectors.selectClasspathRoots(Set.of(Paths.get(".").toAbsolutePath())));
        } else {
            String method = args[1].split("[(\\[]")[0]; // the rest are its parameters
            request.selectors(DiscoverySelectors.selectClass(args[0]));
            request.filters((PostDiscoveryFilter) test -> FilterResult.includedIf(isMethod(test, method)));
        }
        PrintWriter errors = new PrintWriter(System.err);
        LauncherFactory.create()
            .execute(request.build(), new LegacyXmlReportGeneratingListener(Paths.get("accord-reports"), errors));
        System.exit(0); // a test may have left threads
    }

    static boolean isMethod(TestDescriptor test, String name) {
        Object source = test.getSource().orElse(null);
        return !(source instanceof MethodSource) || ((MethodSource) source).getMethodName().equals(name);
    }
}
