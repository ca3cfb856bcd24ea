using Skein.Jobs.Replay;
using Skein.Jobs.Resolving;
using Skein.Training;
using Skein.Training.LibTorch.Cuda;
using Skein.Workloads;
using static TorchSharp.torch;

namespace Skein.Cli.Tests;

/// <summary><c>--deterministic</c>, and the advice on a GPU's precision. Needs no GPU.</summary>
public sealed class GpuOptionTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-gpu-options-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData("8.0", "fp32", false, true, "pass --precision bf16-mixed or --tf32")]
    [InlineData("8.0", "bf16", true, true, null)]
    [InlineData("7.5", "fp32", false, true, "pass --precision fp16-mixed")]
    [InlineData("7.5", "fp32", false, false, null)]
    [InlineData("7.5", "bf16-mixed", false, true, "pass --precision fp16-mixed")]
    [InlineData("6.1", "bf16", false, true, "pass --precision fp32")]
    [InlineData("6.1", "fp32", true, true, "it needs 8.0 or later")]
    public void Precision_advice_follows_the_card(string capability, string precision, bool tf32, bool canScaleLoss, string? expected)
    {
        var card = new GpuCard("Card", Version.Parse(capability));
        Assert.Equal(expected, PrecisionSettings.Judge(precision, tf32, card, canScaleLoss).SingleOrDefault()?.Text.Split(": ")[^1]);
    }

    [Theory]
    [InlineData("cuda", false, "--deterministic")]
    [InlineData("cuda", true, "another kind of GPU")]
    [InlineData("cpu", false, "another kind of processor")]
    public void Replay_names_the_cause_of_other_bits(string device, bool deterministic, string cause) =>
        Assert.Contains(cause, JobReplay.ExplainDifference(new() { Device = device, Deterministic = deterministic }, spansHosts: false));

    [Fact]
    public async Task Operator_without_a_deterministic_kernel_fails_only_the_job_that_asks_for_one()
    {
        Workload.Register(LinearProblem.Named("unpooling") with { Objective = new Objective(UnpoolAndScore) });

        (int code, _, string[] errors) = await InProcess.RunAsync("train", "unpooling", "--deterministic", "--run-dir", folder);

        Assert.Matches("no deterministic kernel for max_unpooling2d.*remove --deterministic$", errors[^1]);
        Assert.Equal(1, code);
        Assert.Equal(0, (await InProcess.RunAsync("train", "unpooling", "--run-dir", folder)).ExitCode);
    }

    // Unpooling has no deterministic kernel on the CPU either. On GPUs, most such kernels run only in training.
    private static Tensor UnpoolAndScore(Tensor output, Tensor labels)
    {
        if (output.requires_grad) nn.functional.max_unpool2d(ones(1, 1, 1, 1), zeros(1, 1, 1, 1, int64), [2, 2]);
        return LinearProblem.Loss(output, labels);
    }
}
