using System.Text.Json;
using Skein.Hosting.ParameterServers;
using Skein.ParameterServer;
using Skein.ParameterServer.Staleness;
using Skein.Training.Strategies;

namespace Skein.Jobs.Strategies;

/// <summary>
/// Decides whether the workers of parameter servers divide their data. They then form a process group to prepare it and to score the model,
/// which they can afford unless the job is elastic: it needs every one of them anyway.
/// </summary>
/// <remarks>
/// Dividing needs files of at least 8 MiB, workers that reach each other, and a store other than Redis. With <c>ssp</c> or <c>async</c>, a
/// worker prefetches each chunk's samples from their owners, so the files may be sorted, and a slow worker still trains less. Most samples
/// then cross the network in every epoch, images as resized pixels. A slow worker evaluates its whole share, and a frozen one stalls the
/// others. To have every host read all data, unset <c>SKEIN_SERVER_SETTINGS</c> for all workers.
/// <para>
/// With <c>--consistency async --balance</c>, a new worker can join a running job. It needs the job's <c>SKEIN_JOB_SECRET</c>, and runs
/// <c>skein train</c> with the job's data and training options, plus <c>--strategy parameter-server --coordinator HOST:PORT</c>. A worker
/// that exits without disposing its strategy counts as failed.
/// </para>
/// </remarks>
internal sealed class ServerData
{
    /// <param name="job">The worker's job.</param>
    /// <param name="asked">The settings from its options. Those of a launcher that has started the servers take precedence.</param>
    public ServerData(ValidatedJob job, JobSettings asked)
    {
        // The launcher within skein train has already read all data for its one host.
        bool isOwnLauncher = Environment.GetEnvironmentVariable(JobSpec.Variable) is not null;
        JobSettings? launched = isOwnLauncher ? null : ReadLauncherSettings();
        JobSettings settings = launched ?? asked;
        FetchesSamples = !Consistency.Parse(settings.Consistency).Synchronous;
        string? obstacle = FindWhyUndivided(job.Spec, settings, isLaunched: launched is not null);
        // The union of the hosts' files needs a group at any size.
        MayFormGroup = obstacle is null && !job.Spec.LocalData;
        WhyUndivided = MayFormGroup ? job.DataGroup.Obstacle : obstacle;
        NeedsAlikeShares = settings.Compression != "none" && !FetchesSamples;
        IsReadTogether = WhyUndivided is null && job is { WorldSize: > 1, Task.Traits.DividesData: true };
    }

    /// <inheritdoc cref="StrategyTraits.MayFormGroup"/>
    public bool MayFormGroup { get; }

    /// <inheritdoc cref="TrainStrategy.WhyUndivided"/>
    public string? WhyUndivided { get; }

    /// <inheritdoc cref="StrategyTraits.FetchesSamples"/>
    public bool FetchesSamples { get; }

    /// <inheritdoc cref="TrainStrategy.NeedsAlikeShares"/>
    public bool NeedsAlikeShares { get; }

    /// <summary>Whether the workers need a process group for their data.</summary>
    public bool IsReadTogether { get; }

    private string? FindWhyUndivided(JobSpec spec, JobSettings settings, bool isLaunched)
    {
        if (settings.Elastic) return "workers with --balance may leave, and would take their shares with them: remove that option";
        if (FetchesSamples && spec.LocalData) return "only synchronous workers divide --local-data: use --consistency bsp";
        return isLaunched ? null : "these workers of parameter servers read independently: to divide it, use skein launch --servers";
    }

    private static JobSettings? ReadLauncherSettings()
    {
        if (Environment.GetEnvironmentVariable(LaunchedServers.SettingsVariable) is not { Length: > 0 } json) return null;
        try
        {
            return JobSettings.Parse(json);
        }
        catch (JsonException error)
        {
            throw new UsageException($"{LaunchedServers.SettingsVariable} is invalid ({error.Message}): leave it to skein launch");
        }
    }
}
