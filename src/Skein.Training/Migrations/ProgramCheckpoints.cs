using Skein.Core;
using Skein.Core.Migrations;
using Skein.Training.Checkpointing;

namespace Skein.Training.Migrations;

/// <summary>Keeps a program that a release up to 0.6.0 began on its split and features; see <see cref="ResumedData"/>.</summary>
internal static class ProgramCheckpoints
{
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
        if (FindSetting(index) is not { } setting) return;
        throw RefusedResume.CreateError(
            $"the run of {checkpoint.Name} may have split its data by another release's rules, so resuming could train on held-out rows: "
            + $"set {ResumedData.Variable}={setting}, and run the program again");
    }

    // Returns null if the program has the right value already, so that any difference lies in the data itself.
    private static string? FindSetting(CheckpointIndex index)
    {
        string given = ResumedData.Value;
        string needed = FindValue(index);
        if (index.PreparedData is not null || !ResumedData.HasTable) return given == needed ? null : needed;

        bool isStated = ResumedData.IsGiven && !given.StartsWith(ResumedData.Unrecorded, StringComparison.Ordinal);
        if (isStated) return null;
        bool digestMayTell = needed != ResumedData.Unrecorded && given != needed;
        return digestMayTell ? needed : $"{ResumedData.Default} (or =N if the program had TableTask.DataRules = N)";
    }
}
