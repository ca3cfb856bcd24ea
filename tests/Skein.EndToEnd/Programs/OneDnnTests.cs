using System.Text.Json;
using Skein.TestKit;

namespace Skein.EndToEnd;

/// <summary>Which library multiplies matrices, by oneDNN's own log.</summary>
[Trait("Workers", "Cold")]
public sealed class OneDnnTests(TrainingRuns runs) : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-onednn-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    [Trait("Platform", "Linux")]
    [Trait("Duration", "Long")]
    public async Task OneDnn_trains_on_AMD_with_AVX512_only_and_gives_the_losses_of_MKL()
    {
        string processor = await File.ReadAllTextAsync("/proc/cpuinfo", TestContext.Current.CancellationToken);
        bool Has(string word) => processor.Contains(word, StringComparison.Ordinal);

        (double[] mkl, int productsWhenOff) = await TrainAsync("off");
        (double[] chosen, int products) = await TrainAsync(null);

        Assert.Equal(0, productsWhenOff);
        Assert.Equal(Has("AuthenticAMD") && Has(" avx512f") && !Has(" amx_bf16"), products > 0);
        // Products in bfloat16 would differ in the third digit.
        Assert.All(mkl.Zip(chosen), static pair => Assert.Equal(pair.First, pair.Second, 1e-5 * pair.First));
    }

    [Fact]
    public async Task An_unknown_value_is_refused()
    {
        await using SkeinProcess process = Start("maybe");
        Assert.NotEqual(0, await process.ExitAsync());
        MessageAssert.Names("SKEIN_ONEDNN…maybe…auto or off", process.Errors[^1]);
    }

    private SkeinProcess Start(string? setting) => SkeinProcess.Start(
        [("SKEIN_ONEDNN", setting), ("ONEDNN_VERBOSE", "profile_exec")],
        "train", "language-model", "--text", runs.Text, "--context", "8", "--batch-size", "12", "--max-steps", "5",
        "--optimizer", "adamw", "--learning-rate", "0.01", "--json", "--run-dir", Path.Combine(folder, setting ?? "default"));

    private async Task<(double[] Losses, int Products)> TrainAsync(string? setting)
    {
        await using SkeinProcess process = Start(setting);
        Assert.Equal(0, await process.ExitAsync());
        JsonElement summary = TrainingResult.Parse(process.Output.Last(static line => line.StartsWith('{')));
        return (summary.Losses(), process.Output.Count(static line => line.Contains(",exec,cpu,matmul,", StringComparison.Ordinal)));
    }
}
