using Skein.Core.Files;

namespace Skein.EndToEnd;

/// <summary><c>skein bench train</c> as a process. The tests of the installed tool run it to its end.</summary>
[Trait("Tier", "Full")]
[Trait("Platform", "Linux")]
[Trait("Workers", "Cold")]
public sealed class BenchTrainTests
{
    [Fact]
    [Trait("Duration", "Long")]
    public async Task An_interruption_leaves_no_files_or_processes()
    {
        using var folder = new TemporaryDirectory("skein-test-");
        await using var bench = SkeinProcess.Start(
            [("TMPDIR", folder.FullPath), ("DOTNET_EnableDiagnostics", "0")], "bench", "train", "--workers", "2");
        await bench.WaitForLinesAsync(1, static line => line.StartsWith("llama: training", StringComparison.Ordinal));

        bench.Signal(SkeinProcess.Interrupt);

        Assert.Equal(130, await bench.ExitAsync());
        await bench.NothingLeftAsync(SkeinProcess.Prompt);
        Assert.Empty(Directory.GetFileSystemEntries(folder.FullPath));
    }

    [Fact]
    public async Task An_error_names_no_path()
    {
        await using var bench = SkeinProcess.Start([("SKEIN_LIBTORCH", "/private-project/libtorch")], "bench", "train", "--verbose");

        Assert.Equal(2, await bench.ExitAsync());
        Assert.Contains("<path>", bench.Errors[0], StringComparison.Ordinal);
        Assert.DoesNotContain("private-project", string.Concat(bench.Errors), StringComparison.Ordinal);
    }
}
