namespace Skein.Checkout;

/// <summary>Repeats the tests with the trait <c>Kind=Native</c> with the newest version of LibTorch that Skein accepts.</summary>
internal static class NewestLibTorch
{
    private static readonly string[] Projects = ["Skein.Training.Tests", "Skein.Export.Tests", "Skein.Cli.Tests"];

    /// <summary>Returns the suites; none in a smoke run, or where <c>.ci/install all</c> has not installed that version.</summary>
    public static IEnumerable<TestSuite> Suites(bool isSmoke)
    {
        string folder = Repository.PathOf("artifacts/newest-libtorch");
        if (isSmoke || !Directory.Exists(folder)) return [];

        // conda-forge's build needs its own C++ library, and .NET would load the system's first.
        string[] variables = [$"SKEIN_LIBTORCH={folder}", $"LD_PRELOAD={folder}/lib/libstdc++.so.6"];
        return Projects.Select(project => new TestSuite(project, "--filter-trait", "Kind=Native", "--filter-not-trait", "Needs=Gpu")
        {
            Name = $"{project}-newest-libtorch",
            Variables = new(variables),
        });
    }
}
