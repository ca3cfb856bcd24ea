namespace Skein.EndToEnd.Platforms;

/// <summary>The check of <c>skein launch</c> on a machine with two GPUs. Only <c>./test gpu</c> runs this class.</summary>
[Trait("Device", "Gpu")]
[Trait("Workers", "Cold")]
public sealed class GpuCheckTests
{
    private static readonly string Worker = Path.Combine(AppContext.BaseDirectory, "Skein.TrainingWorker.dll");

    public GpuCheckTests() =>
        Assert.SkipUnless(Environment.GetEnvironmentVariable("SKEIN_TEST_DEVICE") == "cuda", "./test gpu runs this class");

    [Theory]
    [InlineData("correct", 0, "agree in 4 steps.")]
    [InlineData("by-rank", 1, "share 2 GPUs")]
    [InlineData("unseeded", 3, "torch.cuda.manual_seed_all(1)")]
    public async Task Three_ranks_get_the_verdict_that_the_program_deserves(string variant, int exitCode, string words)
    {
        await using var job = SkeinProcess.Start(
            [("CUDA_VISIBLE_DEVICES", "0,1")], "launch", "-n", "3", "--check", "--", "dotnet", Worker, "checked-on-gpu", variant);

        int code = await job.ExitAsync();

        Assert.Contains(words, string.Join('\n', [.. job.Output, .. job.Errors]));
        Assert.Equal(exitCode, code);
    }
}
