using Skein.Collectives.Rendezvous;

namespace Skein.Jobs.Strategies.Functions;

/// <summary>The validated options of a job on functions.</summary>
/// <param name="Url">Where invocations are posted.</param>
/// <param name="Storage">The storage that the driver and the functions share.</param>
/// <param name="TimeLimit">The platform's limit for one invocation.</param>
internal sealed record FunctionSettings(Uri Url, CheckpointStorage Storage, TimeSpan TimeLimit)
{
    public const int MaxWorkers = 4096;
    public const double LongestTimeLimit = 86_400;

    private const double DefaultTimeLimit = 300;

    // These need a launcher, live peers, or state that invocations do not keep.
    private static readonly string[] Unsupported =
    [
        "--compression", "--elastic", "--chaos", "--straggler", "--trace", "--hang-after", "--verify-replicas", "--detect-anomaly",
        "--quantization-aware", "--resume-from", "--keep-every", "--where", "--deterministic", "--skip-steps",
    ];

    /// <summary>Returns the settings; null for a job on processes.</summary>
    /// <exception cref="UsageException">A value is invalid, or an option does not work on functions.</exception>
    public static FunctionSettings? Read(JobSpec spec)
    {
        if (spec.Functions is not { } text) return null;

        // Not quoted: it may hold a key.
        if (!Uri.TryCreate(text, UriKind.Absolute, out Uri? url) || url.Scheme is not ("http" or "https") || url.UserInfo.Length > 0)
        {
            throw new UsageException("--functions must be an http:// or https:// URL without a user or password");
        }

        if (spec.Storage is null or "")
        {
            throw new UsageException("--functions needs --storage: a folder, or an s3:// or az:// URL, that the functions can reach too");
        }

        if (File.Exists(spec.Storage)) throw new UsageException($"--storage is {spec.Storage}, which is a file: pass a folder");
        if (LauncherEnvironment.HasRank() && LauncherEnvironment.Read().WorldSize > 1)
        {
            throw new UsageException("--functions has a single driver: start one process, not several ranks");
        }

        CheckSupported(spec);
        OptionalPackages.Require("Skein.Training.S3", "--functions");
        double seconds = spec.FunctionTimeout ?? DefaultTimeLimit;
        return new(url, CheckpointLocation.Open(spec.Storage, spec.S3Endpoint), TimeSpan.FromSeconds(seconds));
    }

    /// <exception cref="UsageException">The job uses an option that does not work on functions.</exception>
    public static void CheckSupported(JobSpec spec)
    {
        if (spec.Workers > MaxWorkers) throw new UsageException($"--workers is {spec.Workers}: functions support at most {MaxWorkers}");
        if ((spec.Device is null or "cpu" ? Unsupported.FirstOrDefault(spec.Has) : "--device") is { } option)
        {
            throw new UsageException($"{option} cannot be combined with --functions: remove it, or train on processes");
        }
    }
}
