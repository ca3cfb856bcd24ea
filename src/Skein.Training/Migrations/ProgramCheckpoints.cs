using Skein.Core;
using Skein.Core.Migrations;
using Skein.Training.Checkpointing;

namespace Skein.Training.Migrations;

/// <summary>Keeps a program that a release up to 0.6.0 began on its split and features; see <see cref="ResumedData"/>.</summary>
internal static class ProgramCheckpoints
{
    private const string TableSetting = $"{ResumedData.Default} (or N if the program had TableTask.DataRules = N)";

    /// <summary>Returns the <see cref="ResumedData.Value"/> with which a checkpoint's run continues.</summary>
    public static string FindValue(CheckpointIndex index) =>
        index.DataRules is not null ? ResumedData.Current : index.PreparedData ?? ResumedData.OfUnrecorded(index.Order?.Preprocessing);

    /// <summary>Throws if the program may have split its data in another way than the checkpoint's run.</summary>
    /// <param name="checkpoint">The checkpoint to resume from.</param>
    /// <param name="order">The program's training data; null if it reads its batches itself.</param>
    /// <param name="isJob">Whether a job resumes, whose data may not be what the program has prepared.</param>
    /// <exception cref="InvalidDataException">It may have.</exception>
    public static void CheckData(Checkpoint checkpoint, SampleOrder? order, bool isJob)
    {
        CheckpointIndex index = checkpoint.Index;
        if (!ResumedData.IsUsed || index.DataRules is not null) return;
        bool hasChecksums = order?.Fingerprint is not null && index.Order?.Fingerprint is not null;
        if (hasChecksums ? order!.DescribeChangeSince(index.Order!) is null : isJob) return;
        if (hasChecksums && index.PreparedData is null && DescribeStatedValue() is { } doubt)
        {
            throw RefusedResume.CreateError($"the data differs from that of {checkpoint.Name}: {doubt}");
        }

        if (FindSetting(index) is not { } setting) return;
        throw RefusedResume.CreateError(
            $"the run of {checkpoint.Name} may have split its data by another release's rules, so resuming could train on held-out rows: "
            + $"set {ResumedData.Variable}={setting}, and run the program again");
    }

    /// <summary>Returns the advice for other data than an unrecorded run's, if the user has stated a table's rules; or null.</summary>
    public static string? DescribeStatedValue() => ResumedData.HasTable && ResumedData.IsStated
        ? $"unless the table has changed, {ResumedData.Variable}={ResumedData.Value} is wrong, and would train on held-out rows: "
            + $"set it to {TableSetting}"
        : null;

    // Returns null if the program has the right value already, so that any difference lies in the data itself.
    private static string? FindSetting(CheckpointIndex index)
    {
        string given = ResumedData.Value;
        string needed = FindValue(index);
        if (index.PreparedData is not null || !ResumedData.HasTable) return given == needed ? null : needed;

        if (ResumedData.IsStated) return null;
        bool digestMayTell = needed != ResumedData.Unrecorded && given != needed;
        return digestMayTell ? needed : TableSetting;
    }
}
