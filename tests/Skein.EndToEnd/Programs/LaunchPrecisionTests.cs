using System.Globalization;

namespace Skein.EndToEnd;

/// <summary><c>skein launch --precision</c> reaches an unchanged program with a <c>DistributedLoop</c>, or says why it cannot.</summary>
[Trait("Part", "faults")]
public sealed class LaunchPrecisionTests
{
    private static readonly string[] Program = ["dotnet", Path.Combine(AppContext.BaseDirectory, "Skein.TrainingWorker.dll")];

    [Fact]
    public async Task Mixed_precision_only_rounds_the_losses_of_float32()
    {
        double[] exact = await TrainAsync("-n", "1");
        double[] rounded = await TrainAsync("-n", "2", "--precision", "bf16-mixed");

        Assert.Equal(8, exact.Length);
        Assert.Equal(exact, rounded, static (a, b) => Math.Abs(a - b) < 0.02 * a);
        Assert.NotEqual(exact, rounded, static (a, b) => Math.Abs(a - b) < 1e-4 * a);
    }

    [Fact]
    public async Task A_program_without_a_loop_gets_a_warning()
    {
        var (code, _, errors) =
            await SkeinProcess.RunAsync("launch", "-n", "1", "--precision", "fp16-mixed", "--", "dotnet", "--list-runtimes");

        Assert.Equal(0, code);
        Assert.Contains("--precision had no effect", Assert.Single(errors));
    }

    [Theory]
    [InlineData("fp16-mixed", "--precision", "int8", "--", "dotnet")]
    [InlineData("use bf16-mixed", "--precision", "bf16", "--", "dotnet")]
    [InlineData("does not work with --compression", "--precision", "fp16-mixed", "--compression", "fp16", "--", "dotnet")]
    [InlineData("does not work with --strategy local-sgd", "--precision", "fp16-mixed", "--strategy", "local-sgd", "--", "dotnet")]
    [InlineData("pass it to skein train", "--precision", "bf16-mixed", "--", "skein", "train", "digits")]
    public async Task A_precision_that_cannot_apply_is_refused_before_the_start(string message, params string[] arguments)
    {
        var (code, _, errors) = await SkeinProcess.RunAsync(["launch", "-n", "2", .. arguments]);

        Assert.Equal(2, code);
        Assert.Contains(message, Assert.Single(errors));
    }

    private static async Task<double[]> TrainAsync(params string[] options)
    {
        var (code, output, errors) = await SkeinProcess.RunAsync(["launch", .. options, "--", .. Program, "loop-on", "cpu"]);
        Assert.Equal((0, ""), (code, string.Join('\n', errors)));
        IEnumerable<string> losses = output.SelectMany(static line => line.Split("loss ").Skip(1));
        return [.. losses.Select(static text => double.Parse(text, CultureInfo.InvariantCulture))];
    }
}
