using System.Text.Json;

namespace Skein.Training.Checkpointing;

/// <summary>A run's return to one of its earlier checkpoints, or a change of the steps that it skips after its latest one.</summary>
/// <param name="Step">The checkpoint's step.</param>
/// <param name="FromStep">The step of the run's latest checkpoint until then.</param>
/// <param name="Time">The time of the rollback.</param>
/// <param name="Settings">The job's <see cref="CheckpointOptions.RollbackSettings"/>.</param>
/// <param name="SkipSteps">All steps that the run skips from then on; null for none.</param>
internal sealed record Rollback(long Step, long FromStep, DateTimeOffset Time, string Settings, string? SkipSteps);

/// <summary>
/// Reads and writes <c>rollbacks.json</c>, which lists the times that a run went back to an earlier checkpoint, so that a restarted job
/// does not go back again. The file is stored beside the checkpoints, because nothing else is sure to outlive a host.
/// </summary>
/// <remarks>
/// <para>
/// A launcher restarts a failed job with the same command, including its <c>--resume-from</c>. A repeated command rolls back again only if
/// it changes the step, <c>--skip-steps</c>, or a setting of the optimizer, schedule, batch size or precision. A program with
/// <c>CheckpointOptions.Resume</c> returns to each step only once.
/// </para>
/// <para>
/// A rollback marks the later checkpoints as superseded, and <c>--resume-from</c> can name one of them until the run replaces it. Each
/// entry has the <c>step</c>, <c>from_step</c>, <c>time</c>, <c>settings</c> and <c>skip_steps</c>. A job on <c>--functions</c> cannot roll
/// back.
/// </para>
/// </remarks>
internal sealed class RollbackLog(CheckpointStorage storage)
{
    public const string FileName = "rollbacks.json";

    private const int MaxFileBytes = 16 << 20;

    private static readonly JsonSerializerOptions Json = new()
    {
        PropertyNamingPolicy = JsonNamingPolicy.SnakeCaseLower,
        RespectRequiredConstructorParameters = true,
        WriteIndented = true,
    };

    /// <summary>Returns the rollbacks, oldest first.</summary>
    /// <exception cref="InvalidDataException">The file is damaged.</exception>
    public Rollback[] Read()
    {
        if (!storage.Files("").TryGetValue(FileName, out long length)) return [];
        if (length is 0 or > MaxFileBytes) throw DescribeDamage($"it has {length} bytes");
        try
        {
            using var content = new MemoryStream(storage.ReadAll("", FileName, length));
            Rollback[]? rollbacks = JsonSerializer.Deserialize<Rollback[]>(content, Json);
            if (rollbacks is null || rollbacks.Contains(null)) throw DescribeDamage("it has a null entry");
            foreach (Rollback rollback in rollbacks) StepRanges.Parse(rollback.SkipSteps);
            return rollbacks;
        }
        catch (Exception error) when (error is JsonException or FormatException)
        {
            throw DescribeDamage(error.Message);
        }
    }

    public void Add(Rollback rollback)
    {
        Rollback[] all = [.. Read(), rollback];
        storage.Write("", FileName, new MemoryStream(JsonSerializer.SerializeToUtf8Bytes(all, Json)));
    }

    public void Clear()
    {
        if (storage.Files("").ContainsKey(FileName)) storage.Delete("", [FileName]);
    }

    /// <summary>
    /// Returns the steps that the run skips. A rollback that is newer than the latest checkpoint overrides the checkpoint's list.
    /// </summary>
    public string? FindSkippedSteps(CheckpointIndex latest) =>
        Read() is [.., var last] && last.Step >= latest.Step ? last.SkipSteps : latest.SkipSteps;

    private InvalidDataException DescribeDamage(string reason) => new(
        $"{storage.Name}/{FileName} is damaged ({reason}): delete it, and resume without --resume-from unless the run should go back");
}
