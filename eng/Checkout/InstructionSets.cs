using System.Runtime.Intrinsics.X86;

namespace Skein.Checkout;

/// <summary>Repeats the tests with the trait <c>Kind=Numeric</c> for each instruction set of this processor.</summary>
internal static class InstructionSets
{
    private const string Trait = """[Trait("Kind", "Numeric")]""";

    // LibTorch has no kernels for SSE, and oneDNN and MKL have none below it. On some processors, .NET avoids 512 bits unless it is asked.
    private static readonly InstructionSet[] Known =
    [
        new("scalar", true, "DOTNET_EnableHWIntrinsic=0", "default", "SSE41", "SSE4_2"),
        new("SSE4.2", Sse42.IsSupported, "DOTNET_EnableAVX=0", "default", "SSE41", "SSE4_2"),
        new("AVX2", Avx2.IsSupported, "DOTNET_EnableAVX512=0", "avx2", "AVX2", "AVX2"),
        new("AVX-512", Avx512F.IsSupported, "DOTNET_PreferredVectorBitWidth=512", "avx512", "AVX512_CORE", "AVX512"),
    ];

    /// <summary>Prints the instruction sets, and returns their suites.</summary>
    /// <param name="isSmoke">Whether to repeat only the kernels of the collectives, as scalar code.</param>
    public static IEnumerable<TestSuite> Suites(bool isSmoke)
    {
        InstructionSet[] sets = isSmoke ? Known[..1] : Known;
        foreach (InstructionSet set in sets)
        {
            Console.WriteLine($"Numeric tests, {set.Name}: {(set.IsSupported ? string.Join(' ', set.Variables) : "not supported here")}");
        }

        // Starting a project that has no such test would take seconds each time.
        DirectoryInfo[] projects = Array.FindAll(
            new DirectoryInfo(Repository.PathOf("tests")).GetDirectories(isSmoke ? "Skein.Collectives.Tests" : "*.Tests"),
            static project => project.EnumerateFiles("*.cs", SearchOption.AllDirectories)
                .Any(static file => File.ReadAllText(file.FullName).Contains(Trait, StringComparison.Ordinal)));
        return
            from set in sets
            where set.IsSupported
            from project in projects
            select new TestSuite(project.Name, "--filter-trait", "Kind=Numeric")
            {
                Name = $"{project.Name}-{set.Name}",
                Variables = new([.. set.Variables, $"SKEIN_TEST_INSTRUCTIONS={set.Name}"]),
            };
    }

    private sealed record InstructionSet(string Name, bool IsSupported, string Dotnet, string LibTorch, string OneDnn, string Mkl)
    {
        public string[] Variables =>
            [Dotnet, $"ATEN_CPU_CAPABILITY={LibTorch}", $"ONEDNN_MAX_CPU_ISA={OneDnn}", $"MKL_ENABLE_INSTRUCTIONS={Mkl}"];
    }
}
