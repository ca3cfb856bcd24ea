using Skein.Data.Images;
using Skein.Data.Migrations;
using Skein.Data.Preprocessing.Splitting;
using Skein.Jobs.Federated.Data;

namespace Skein.Jobs.Migrations;

/// <summary>The split of a federation's images up to data rules 5, which keeps masks, and moves the copies after its draw.</summary>
internal static class ReleasedSiteSplit
{
    /// <summary>Lists the training split of each path, also of the test data.</summary>
    /// <exception cref="InvalidDataException">No training image has a declared group.</exception>
    public static SplitSides<ImageEntry> ListImages(OwnFiles files, ImageTask task)
    {
        string? groupColumn = task.GroupColumn;
        ImageEntry[] training = List(files.Train);
        bool lacksGroups = Array.TrueForAll(training, static image => image.Group == CellKeys.Missing)
            && !ImageGroups.NeedsPatients(training, groupColumn);
        if (lacksGroups && groupColumn is not null) throw ImageGroups.RefuseAbsent(groupColumn, files.Train);
        return new(training, [], files.Test is null ? [] : List(files.Test));

        ImageEntry[] List(string path)
        {
            ImageEntry[] all = [.. ImageSet.Open(path, groupColumn, task.Rules)];
            ReleasedScanSkipping.Mark(all, task);
            ImageEntry[] chosen = Array.FindAll(all, static image => image.Split == RowRole.Training);
            if (chosen.Length == all.Length || Array.TrueForAll(chosen, static image => image.Label is null)) return all;
            NoticeLog.Raise(NoticeCode.UnusedRows,
                $"of {all.Length:N0} images in several splits, only {chosen.Length:N0} are used, such as {chosen[0].Path}");
            return chosen;
        }
    }

    /// <summary>Returns the role of each image, given any separate test images.</summary>
    public static RowRole[] Assign(SampleKeys images, HeldOutShares shares, SplitRequest request, SampleKeys? test)
    {
        DeclaredGroups? groups = request.Groups;
        groups?.CheckMissing(images.Groups, images.Name);
        RowKeys keys = groups?.CreateKeys(images) ?? new(images.Labels);
        var holdOut = HoldOut.Of(request.Share, request.Seed, hasTestData: test is not null);
        RowRole[] roles = groups?.Split(keys, holdOut, isScored: test is null) ?? holdOut.Roles(keys);
        if (test is null) roles.AsSpan().Replace(RowRole.Validation, RowRole.Test);
        if (shares.Validation is null) roles.AsSpan().Replace(RowRole.Validation, RowRole.Training);
        else if (test is null) keys.Divide(roles, rest => rest.HoldOutForStopping(request.Seed));
        return JoinCopies(roles, images.Contents, test?.Contents ?? [], hasGroups: groups is not null);
    }

    // The copies of an image follow the first one, and those of a test image are left out. So are those that would leave their group.
    private static RowRole[] JoinCopies(RowRole[] roles, ulong[] hashes, ulong[] tested, bool hasGroups)
    {
        var first = tested.Distinct().ToDictionary(static hash => hash, static _ => RowRole.LeftOut);
        RowRole[] joined = [.. hashes.Zip(roles, (hash, role) => first.TryAdd(hash, role) ? role : first[hash])];
        if (hasGroups) joined = [.. joined.Zip(roles, static (moved, role) => moved == role ? role : RowRole.LeftOut)];
        if (roles.Except(joined).Any(static role => role != RowRole.Validation)) return roles;
        if (!joined.SequenceEqual(roles)) NoticeLog.Raise(NoticeCode.Duplicates, "the copies of an image stay on one side of the split");
        return joined;
    }
}
