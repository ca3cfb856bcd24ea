using System.Collections.Concurrent;
using System.CommandLine;
using Skein.Collectives;
using Skein.Collectives.Primitives;
using Skein.Hosting.Launching;
using Skein.Training.Backends.Nccl;
using Skein.Training.LibTorch;
using Skein.Training.LibTorch.Cuda;

namespace Skein.Cli.Doctor;

/// <summary>Trains on this machine's GPUs with both backends, in one process for each GPU, and judges the results.</summary>
/// <remarks>
/// <para>
/// <c>gpu-devices</c> lists the GPUs, their compute capabilities and the driver's CUDA version. <c>gpu-training</c> needs losses and update
/// sizes within 0.1% of one CPU process. <c>gpu-memory</c> and <c>nccl-memory</c> allow 200 steps of ZeRO stage 3 to add at most 20 MiB and
/// fewer than 100 live tensors. <c>gpu-adam</c> allows 0.1% in three updates of fused AdamW. <c>gpu-attention</c> and <c>gpu-conv</c> allow
/// 1% in outputs and gradients. <c>gpu-autocast</c> allows 5% against float32, in float16, and in bfloat16 if the card has it.
/// </para>
/// <para>
/// <c>nccl</c> compares every kind of call with the host backend in four floating-point types. <c>nccl-training</c> allows 0.1% against
/// that backend, and needs bitwise equal ranks. <c>nccl-repeat</c> and <c>nccl-streams</c> need the same bits in a second run, and with a
/// delay on either stream. In <c>nccl-kill</c> and <c>nccl-freeze</c>, rank 0 must fail and its GPU be idle within the timeout plus 30
/// seconds. <c>nccl-elastic</c> compares a job that loses a worker with an undisturbed one. <c>gpu-speed</c> always passes; its bandwidth
/// corresponds to <c>busbw</c> of NVIDIA's nccl-tests.
/// </para>
/// </remarks>
internal sealed class GpuChecks(int workers, CancellationToken cancellationToken)
{
    public static readonly Option<string?> Device = NewOption.Text(
        "--device", "D", "With cuda, also train on the GPUs and test NCCL, which takes a few minutes [default: cpu]");

    public static readonly Option<int?> Workers = NewOption.Number<int?>("--workers", "N", "Number of GPUs to test [default: all]");

    public static readonly Option<GpuJob?> Job = new("--gpu-job") { Description = "Run one rank of a GPU check", Hidden = true };

    private const string Remedy = "please send this report to Skein's maintainers", TimeoutVariable = "SKEIN_TIMEOUT_SECONDS";
    private const double Tolerance = 1e-3, Mib = 1 << 20;

    // After a timeout, the ranks find out who does not answer, and abort.
    private const double VerdictSeconds = 30;

    private static readonly TimeSpan JobLimit = TimeSpan.FromMinutes(10);

    private readonly string[] strategies = [.. GpuTraining.Meshes(workers).Keys];

    /// <summary>Validates the options at once, and runs the checks while the result is enumerated.</summary>
    public static IEnumerable<Finding> Of(ParseResult parsed, CancellationToken cancellationToken)
    {
        int? asked = parsed.GetValue(Workers);
        Usage.AtLeast(Workers.Name, asked ?? 1, 1);
        if (Usage.OneOf("device", parsed.GetValue(Device) ?? "cpu", ["cpu", "cuda"]) == "cuda") return Run();
        return asked is null ? [] : throw new UsageException($"{Workers.Name} needs --device cuda");

        IEnumerable<Finding> Run()
        {
            Finding gpus = FindGpus(asked);
            yield return gpus;
            if (gpus.Status != FindingStatus.Ok) yield break;
            foreach (Finding finding in new GpuChecks(asked ?? CudaProblem.CountGpus(), cancellationToken).RunJobs()) yield return finding;
        }
    }

    private static Finding FindGpus(int? asked)
    {
        const string Name = "gpu-devices";
        if (CudaProblem.Find() is { } problem) return Finding.Failed(Name, problem.Cause, problem.Remedy);
        int visible = CudaProblem.CountGpus();
        if (asked > visible) return Finding.Failed(Name, $"{asked} workers need {asked} GPUs, not {visible}", $"use --workers {visible}");
        return Check(Name, () => string.Join('\n', Enumerable.Range(0, asked ?? visible).Select(
            static gpu => $"cuda:{gpu}: {CudaRuntime.Library.Problem ?? CudaRuntime.Describe(gpu)}")));
    }

    private IEnumerable<Finding> RunJobs()
    {
        Func<string, GpuResult> host = Launch(GpuJob.Host);
        yield return Check("gpu-training", () => Compare(strategies, host, _ => host(GpuWorker.Cpu), "one CPU process"));
        yield return Check("gpu-memory", () => Flat(host(GpuWorker.Memory)));
        foreach (GpuKernels kernels in GpuKernels.All) yield return Check(kernels.Name, () => Judge(host(kernels.Name), kernels.Tolerance));
        if ((workers == 1 ? "one GPU has no peer" : NcclBackend.Problem) is { } problem)
        {
            yield return Finding.Absent("nccl", problem, "--backend nccl needs Linux, NCCL and two or more GPUs");
            yield break;
        }

        Func<string, GpuResult> nccl = Launch(GpuJob.Nccl);
        Finding calls = Check("nccl", () => $"{nccl(GpuWorker.SelfTest).Text}; every call equals host staging in four types");
        yield return calls;
        if (calls.Status != FindingStatus.Ok) yield break;
        yield return Check("nccl-training", () => $"{Compare(strategies, nccl, host, "host staging")}; replicas are bitwise equal");
        yield return Check("nccl-repeat", () => SameBits(nccl, GpuWorker.Repeated));
        yield return Check("nccl-streams", () => SameBits(nccl, GpuWorker.SlowCompute, GpuWorker.SlowNccl));
        yield return Check("nccl-memory", () => Flat(nccl(GpuWorker.Memory)));
        yield return Check("nccl-kill", () => InTime(Launch(GpuJob.Kill)(GpuWorker.Fault)));
        yield return Check("nccl-freeze", () => InTime(Launch(GpuJob.Freeze)(GpuWorker.Fault)));
        yield return Check("nccl-elastic", () => Compare([GpuTraining.Ddp], Launch(GpuJob.Elastic), nccl, "a run that lost no worker"));
        yield return Check("gpu-speed", () => $"host: {Speed(host)}\nnccl: {Speed(nccl)}");
    }

    private static Finding Check(string name, Func<string> check)
    {
        try
        {
            return Finding.Ok(name, check());
        }
        catch (Exception error) when (error is InvalidOperationException or DllNotFoundException)
        {
            return Finding.Failed(name, error.Message, Remedy);
        }
    }

    private static string Require(bool condition, string detail) => condition ? detail : throw new InvalidOperationException(detail);

    private static string Compare(string[] names, Func<string, GpuResult> actual, Func<string, GpuResult> expected, string reference)
    {
        double[] differences =
        [
            .. names.Select(name =>
                actual(name).Values.Zip(expected(name).Values, static (a, b) => Math.Abs((a - b) / b)).Aggregate(Math.Max)),
        ];
        return Require(
            Array.TrueForAll(differences, static difference => difference <= Tolerance),
            $"relative difference from {reference} (limit {Tolerance}): "
            + string.Join(", ", names.Zip(differences, static (name, difference) => $"{name} {difference:G1}")));
    }

    private static string Judge(GpuResult kernels, double tolerance)
    {
        Require(kernels.Text.Length == 0, kernels.Text);
        return Require(kernels.Values[0] <= tolerance, $"relative difference from the CPU (limit {tolerance}): {kernels.Values[0]:G1}");
    }

    private string SameBits(Func<string, GpuResult> results, params string[] variants)
    {
        string[] changed =
        [
            .. strategies.SelectMany(name => variants.Select(variant => name + variant)
                .Where(run => results(run).Text != results(name).Text)),
        ];
        Require(changed is [], $"the parameters changed for {string.Join(", ", changed)}");
        return $"every strategy ends with the same bits{string.Join(" and", variants)}";
    }

    // LibTorch reserves up to 20 MiB at a time for small tensors. A leak keeps at least one tensor in each step.
    private static string Flat(GpuResult growth) => Require(
        growth.Values is [<= 20 * Mib, < GpuWorker.MemorySteps / 2],
        $"grew by {growth.Values[0] / Mib:F0} MiB and {growth.Values[1]} tensors in {GpuWorker.MemorySteps} steps");

    private static string InTime(GpuResult fault) => Require(
        fault.Seconds <= fault.Values[0] + VerdictSeconds,
        $"rank 0 ended after {fault.Seconds:F1} s, with a timeout of {fault.Values[0]} s: {fault.Text}");

    private static string Speed(Func<string, GpuResult> results) =>
        $"{results(GpuWorker.Bandwidth).Values[0] / 1e9:F1} GB/s bus bandwidth in an all-reduce of {GpuWorker.BandwidthBytes / Mib} MiB, "
        + $"{results(GpuTraining.Ddp).Seconds * 1000:F1} ms for a ddp step of a small MLP";

    /// <summary>Runs a job. The result looks up what it reported, and throws the job's error for anything that is missing.</summary>
    private Func<string, GpuResult> Launch(GpuJob job)
    {
        ConcurrentDictionary<string, GpuResult> results = [];
        using var limit = CancellationTokenSource.CreateLinkedTokenSource(cancellationToken);
        limit.CancelAfter(JobLimit);
        string[] command = ThisCommand.Prefix();
        var options = new LaunchOptions
        {
            Program = command[0],
            Arguments = [.. command[1..], "doctor", Job.Name, $"{job}"],
            ProcessesPerNode = workers,
            Elastic = job == GpuJob.Elastic ? new ElasticSize(workers, workers) : null,
            // Rank 0 must notice a lost rank by itself, before the launcher ends it.
            SurvivesLossOf = rank => rank > 0 && job is GpuJob.Kill or GpuJob.Freeze,
            Environment = new Dictionary<string, string>
            {
                ["SKEIN_BACKEND"] = job == GpuJob.Host ? "host" : "nccl",
                [TimeoutVariable] = Environment.GetEnvironmentVariable(TimeoutVariable) ?? (job == GpuJob.Freeze ? "30" : "120"),
            },
            Output = LaunchOutput.RankZero,
            Show = line =>
            {
                if (GpuWorker.Parse(line) is var (name, result)) results[name] = result;
            },
        };
        LaunchOutcome outcome = Launcher.RunAsync(options, limit.Token).Block();
        bool isLate = limit.IsCancellationRequested && !cancellationToken.IsCancellationRequested;
        if (outcome.IsInterrupted && !isLate) throw new OperationCanceledException();
        string? cause = isLate ? $"the workers did not end within {JobLimit.TotalMinutes} minutes"
            : outcome.FailureEvents.FindText(Core.WorkerEventKind.Error) ?? outcome.Failure;
        return name => results.GetValueOrDefault(name) ?? throw new InvalidOperationException($"{name}: {cause ?? "no result"}");
    }
}
