namespace Skein.Checkout;

/// <summary>A quick <c>dotnet build</c> or <c>dotnet pack</c> in Release. All scripts use it, so none recompiles another's work.</summary>
internal static class QuickDotnet
{
    // Analyzers and nullable analysis only report warnings. They are left to dotnet build and .ci/lint, which recompile after this.
    private static readonly string[] NoAnalysis =
        ["-p:RunAnalyzers=false", "-p:EnforceCodeStyleInBuild=false", "-p:Features=run-nullable-analysis=never"];

    // MSBuild and the compiler live for about a minute, and by default spend almost half of it on profiling and recompiling their own code.
    // Numbers are hexadecimal.
    private static readonly string[] Variables =
    [
        "DOTNET_TieredPGO=0", "DOTNET_TC_CallCountThreshold=1000", "DOTNET_EnableWriteXorExecute=0",
        "DOTNET_gcServer=0", "DOTNET_gcConcurrent=0", "DOTNET_GCgen0size=8000000",
    ];

    public static Command Command(params string[] arguments) => WithAnalyzers([.. arguments, .. NoAnalysis]);

    public static Command WithAnalyzers(params string[] arguments) =>
        new("dotnet", [.. arguments, "-c", "Release", "-v", "q", "--nologo"]) { Variables = Variables };
}
