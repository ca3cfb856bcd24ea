using Skein.Collectives;
using Skein.Collectives.Rendezvous;
using Skein.Training;
using Skein.Training.LibTorch;

namespace Skein.Jobs;

/// <summary>Reads <c>--backend</c>, and checks it against the job's other options.</summary>
internal static class BackendSettings
{
    public const string Variable = "SKEIN_BACKEND";

    public static CollectiveBackend Read(JobSpec spec) =>
        (spec.Backend ?? Environment.GetEnvironmentVariable(Variable)) == "nccl" ? CollectiveBackend.Nccl : CollectiveBackend.Host;

    /// <exception cref="UsageException">The job asks for NCCL, but cannot use it.</exception>
    public static void Check(ValidatedJob job)
    {
        JobSpec spec = job.Spec;
        if (Read(spec) == CollectiveBackend.Host) return;
        string? conflict = FindConflict(job);
        if (conflict is null) return;
        throw new UsageException($"{(spec.Backend is null ? $"{Variable}=nccl" : "--backend nccl")} {conflict}, or pass --backend host");
    }

    /// <summary>Names the settings that NCCL leaves without their usual effect, once per job.</summary>
    public static void ReportUnused(JobSpec spec, StrategyKind strategy)
    {
        if (Read(spec) == CollectiveBackend.Host) return;
        if (strategy.Flag == Strategies.Single)
        {
            NoticeLog.Raise(NoticeCode.UnusedOption, "--backend nccl has no effect with one worker");
            return;
        }

        string[] options = ["--transport", "--algorithm"], variables = ["SKEIN_EMULATE_BANDWIDTH", "SKEIN_EMULATE_LATENCY"];
        IEnumerable<string> emulated = variables.Where(static name => Environment.GetEnvironmentVariable(name) is { Length: > 0 });
        foreach (string setting in options.Where(spec.Has).Concat(emulated))
        {
            NoticeLog.Raise(NoticeCode.UnusedOption, $"{setting} has no effect on the tensors that --backend nccl sends");
        }
    }

    /// <summary>Names NCCL if the workers of a fit could use it, and the user has not chosen a backend.</summary>
    public static void SuggestNccl(ValidatedJob job, ProcessGroup? group)
    {
        bool isChosen = job.Spec.Backend is not null || Environment.GetEnvironmentVariable(Variable) is { Length: > 0 };
        if (isChosen || group is not { WorldSize: > 1 } || FindConflict(job) is not null) return;
        bool mayShareGpu = CudaProblem.CountGpus() < group.LocalWorldSize;
        if (mayShareGpu || NcclBackend.Problem is not null) return;
        NoticeLog.Raise(NoticeCode.UnusedNccl,
            "the GPUs exchange their tensors through host memory: on a trusted network, pass --backend nccl to send them with NCCL");
    }

    /// <summary>Returns the setting that rules out NCCL, with its remedy; null if there is none.</summary>
    private static string? FindConflict(ValidatedJob job) =>
        LauncherEnvironment.ReadEncryption() ? "does not encrypt its traffic, but the job is encrypted: set SKEIN_ENCRYPTION=off"
        : job.Device != "cuda" ? "needs GPUs: add --device cuda"
        : !job.StrategyKind.Accepts("--backend") ? $"needs another strategy: use --strategy {StrategyTable.TakersOf("--backend")}"
        : job.Compression is not null ? "cannot send compressed gradients: remove --compression"
        : job.Spec.BackupWorkers > 0 ? "waits for every worker: remove --backup-workers"
        : null;
}
