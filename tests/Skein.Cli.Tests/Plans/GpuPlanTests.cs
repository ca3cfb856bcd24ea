using Skein.Core.Files;
using Skein.Jobs.Resolving;
using Skein.TestKit;
using Skein.Workloads;

namespace Skein.Cli.Tests;

/// <summary>The precision and the backend that a job on GPUs plans before it has seen them. Needs no GPU.</summary>
public sealed class GpuPlanTests : IDisposable
{
    private static readonly JobSpec Language = new() { Workload = "language-model", Device = "cuda", Workers = 2 };

    private readonly TemporaryDirectory directory = new("skein-gpu-plan-");

    public void Dispose() => directory.Dispose();

    [Theory]
    [InlineData("seed", "1", "bf16-mixed", "nccl")]
    [InlineData("strategy", "sharded", "bf16-mixed", "nccl")]
    [InlineData("workers", "1", "bf16-mixed", null)]
    [InlineData("compression", "int8", "bf16-mixed", "host")]
    [InlineData("backup-workers", "1", "bf16-mixed", "host")]
    [InlineData("strategy", "gossip", "bf16-mixed", "host")]
    [InlineData("backend", "host", "bf16-mixed", "host")]
    [InlineData("precision", "fp16-mixed", "fp16-mixed", "nccl")]
    [InlineData("tf32", "true", "fp32", "nccl")]
    [InlineData("workload", "digits", "fp32", "nccl")]
    [InlineData("device", "cpu", null, null)]
    public void Defaults_yield_to_options_and_refuse_none(string option, string value, string? precision, string? backend)
    {
        TrainingPlan plan = Prepare(Language.With(option, value)).Plan;

        Assert.Equal((precision, backend), (plan.Precision, plan.Backend));
    }

    [Fact]
    public void Registered_workload_keeps_float32()
    {
        Workload.Register(LinearProblem.Named("own-on-gpus"));

        Assert.Null(Prepare(Language with { Workload = "own-on-gpus" }).MixedPrecision);
    }

    [Fact]
    public void Run_keeps_its_recorded_precision_and_backend()
    {
        JobSpec job = Language with
        {
            Workload = TaskSamples.Lines(directory.FullPath, "texts.jsonl", Enumerable.Range(0, 40).Select(Document)),
            Model = Repository.PathOf("tests/Skein.Workloads.Tests/Pretrained/fixtures/qwen2"),
            Lora = 2,
        };
        PreparedJob today = Prepare(job);
        JobSpec onOldCards = job with { Resolved = $"{today.Resolved.Format()},precision=fp32,backend=host" };

        Assert.Equal(("bf16-mixed", "nccl", true), Describe(Prepare(job with { Resolved = today.Resolved.Format() })));
        Assert.Equal(("fp32", "host", false), Describe(Prepare(onOldCards)));
        Assert.Equal(("bf16-mixed", "host", true), Describe(Prepare(onOldCards with { Precision = "bf16-mixed" })));

        static string Document(int number) => $$"""{"text": "the lazy dog {{number}}"}""";

        static (string?, string?, bool) Describe(PreparedJob job) =>
            (job.Plan.Precision, job.Plan.Backend, job.RoundedBaseType is not null);
    }

    private static PreparedJob Prepare(JobSpec job) => JobResolver.PrepareData(JobResolver.Validate(job));
}
