using Skein.Jobs.Resolving;
using Skein.Jobs.Results;
using Skein.Jobs.Workers;
using Skein.TestKit;
using Skein.Training;

namespace Skein.Cli.Tests;

/// <summary>The notes and choices that depend on a host's processors, with described hosts.</summary>
public sealed class LargeHostTests
{
    private static readonly CoreUsage Busy = new(Cores: 64, Threads: 64, Seconds: 600, StepSeconds: 0.5) { LargerBatch = 1536 };

    private static readonly DeviceUsage Devices = new(FlopsPerSample: 1e9, Peak: 2e11, Gpu: null);

    private static readonly TrainingReport Report = new()
    {
        Steps = 50,
        Epochs = 1,
        Samples = 500,
        TrainLoss = 1,
        LossHistory = [],
        WallTime = TimeSpan.FromSeconds(30),
        ComputeTime = TimeSpan.FromSeconds(25),
        CommunicationTime = TimeSpan.FromSeconds(5),
    };

    [Fact]
    public void A_busy_or_small_host_and_a_short_fit_get_no_note()
    {
        CoreUsage small = Busy with { StepSeconds = 0.004 };
        CoreUsage[] quiet =
        [
            Busy, Busy with { Utilization = 0.3 }, Busy with { Threads = 32 },
            small with { Cores = 16, Threads = 16 }, Busy with { Cores = 16, Threads = 1 }, small with { Seconds = 5 },
            small with { Cores = 2, Threads = 2, Workers = 32 }, small with { Threads = 8 },
        ];

        Assert.All(quiet, static usage => Assert.Null(CoreAdvice.Judge(usage)));
    }

    [Fact]
    public void Few_threads_get_the_number_for_each_worker()
    {
        CoreUsage usage = Busy with { Cores = 32, Threads = 2, Workers = 2 };

        Notice notice = CoreAdvice.Judge(usage)!;

        Assert.Equal("idle-cores", notice.Code);
        MessageAssert.Names("4 of…64 cores…OMP_NUM_THREADS=32", notice.Text);
        Assert.Null(CoreAdvice.Judge(usage with { Threads = 32 }));
    }

    [Fact]
    public void A_host_is_large_by_its_logical_processors_and_is_told_its_physical_cores() =>
        MessageAssert.Names("OMP_NUM_THREADS=16", CoreAdvice.Judge(Busy with { Cores = 16, Threads = 1, ProcessorsPerCore = 2 })!.Text);

    [Fact]
    public void Small_steps_get_a_larger_batch_if_the_data_has_one()
    {
        MessageAssert.Names("64 cores…4 ms…--batch-size 1536…smaller host", CoreAdvice.Judge(Busy with { StepSeconds = 0.004 })!.Text);
        MessageAssert.Names("3%…FLOP/s…--batch-size 1536", CoreAdvice.Judge(Busy with { Utilization = 0.03 })!.Text);
        Assert.DoesNotContain("--batch-size", CoreAdvice.Judge(Busy with { Utilization = 0.03, LargerBatch = null })!.Text);
    }

    [Fact]
    public void The_usage_follows_from_the_time_without_communication()
    {
        PreparedJob job = Planned.Resolve(new() { Workload = "language-model", BatchSize = 10 }).WithSamples(40);

        CoreUsage usage = CoreAdvice.Measure(job, Report, Devices);

        Assert.Equal((0.5, 0.1, 40), (usage.StepSeconds, usage.Utilization!.Value, usage.LargerBatch!.Value));
        Assert.Null(CoreAdvice.Measure(job.WithSamples(39), Report, Devices).LargerBatch);
    }

    // Under Slurm, the mask that all workers of a launcher share looks like one that binds a single worker.
    [Fact]
    public void A_launched_worker_has_the_launchers_share_whatever_its_mask()
    {
        const string Variable = "SKEIN_CORE_SHARE";
        PreparedJob job = Planned.Resolve(new() { Workload = "digits" });
        Environment.SetEnvironmentVariable(Variable, "1000");
        try
        {
            Assert.Equal(1000, CoreAdvice.Measure(job, Report, Devices).Cores);
        }
        finally
        {
            Environment.SetEnvironmentVariable(Variable, null);
        }
    }

    [Fact]
    public void A_long_fit_in_the_default_precision_names_the_processors_bfloat16_instructions()
    {
        const double Flops = 1e10;
        var spec = new JobSpec { Workload = "fashion-mnist" };
        PreparedJob job = Planned.Resolve(spec);

        Notice notice = BFloat16Advice.Judge(job, Flops, "AMX")!;

        Assert.Equal(("fp32", "faster-precision"), (job.Precision, notice.Code));
        MessageAssert.Names("AMX…--precision bf16-mixed", notice.Text);
        Assert.Null(BFloat16Advice.Judge(job, Flops, instructions: null));
        Assert.Null(BFloat16Advice.Judge(job, flopsPerSample: null, "AMX"));
        Assert.Null(BFloat16Advice.Judge(Planned.Resolve(spec with { MaxSteps = 2 }), Flops, "AMX"));
        Assert.Null(BFloat16Advice.Judge(Planned.Resolve(spec with { Precision = "bf16-mixed" }), Flops, "AMX"));
    }
}
