using Skein.Data.Preprocessing.Splitting;
using Skein.Data.Tables;

namespace Skein.Jobs.Records.Mapping;

/// <summary>The warnings of a map, which a program sees even without a logger.</summary>
/// <remarks>Without a logger, they go to standard error, as do the notes on cells that may be misread.</remarks>
internal static class MapWarnings
{
    public static void WarnOfSplits(string output, DataFile[] files)
    {
        bool hasTraining = files.Any(static file => SplitFiles.RoleOf(file, anywhere: true) == RowRole.Training);
        DataFile[] heldOut = Array.FindAll(files, file => SplitFiles.RoleOf(file, hasTraining) is RowRole.Test or RowRole.Validation);
        if (heldOut.Length == 0 || heldOut.Length == files.Length) return;
        JobHost.RaiseAlways(new(NoticeCode.JoinedSplits,
            $"{SplitFiles.NameOf(heldOut)} is held-out data by its name, but {output} joins it with the other files, so a model would "
            + "train on it: map each split to its own folder, such as features/train and features/test"));
    }
}
