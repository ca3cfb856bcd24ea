using Skein.Data.Preprocessing.Decisions;
using Skein.Data.Preprocessing.Splitting;
using Skein.Jobs.Federated.Sites;

namespace Skein.Jobs.Federated.Data;

/// <summary>The split with which a site has joined a training. A restart keeps it, even if the splitter has changed since.</summary>
/// <param name="Split">The role of each sample of the training files.</param>
/// <param name="TestBlocks">The <see cref="SiteSplit.TestBlocks"/> of those that are scored, or null.</param>
internal sealed record SiteRoles(PackedRoles Split, byte[]? TestBlocks) : Decision
{
    /// <summary>Records a split; returns null if it has too many samples.</summary>
    public static SiteRoles? Of(SiteSplit split, DeviceJob job)
    {
        PartySamples own = split.Train.Samples;
        RowRole[] roles = Array.ConvertAll(own.All, static _ => RowRole.LeftOut);
        Mark(split.Train, RowRole.Training);
        Mark(split.Validation, RowRole.Validation);
        Mark(split.Test, RowRole.Test);
        PackedRoles? packed = PackedRoles.Gather(roles, ReadingGroup.Alone);
        return packed is null ? null : new(packed, split.TestBlocks) { Digest = ComputeDigest(own, job) };

        void Mark(Selection? side, RowRole role)
        {
            if (side?.Samples != own) return;
            foreach (int row in side.Rows) roles[row] = role;
        }
    }

    /// <summary>Returns today's split with the stored roles, unless the samples or the options have changed.</summary>
    public SiteSplit ApplyTo(SiteSplit drawn, DeviceJob job)
    {
        PartySamples own = drawn.Train.Samples;
        if (Digest != ComputeDigest(own, job) || Split.Read(own.All.Length, ReadingGroup.Alone) is not { } roles) return drawn;
        return drawn with
        {
            Train = Select(RowRole.Training)!,
            Validation = FindSeparate(drawn.Validation) ?? Select(RowRole.Validation),
            Test = FindSeparate(drawn.Test) ?? Select(RowRole.Test),
            TestBlocks = TestBlocks,
        };

        Selection? Select(RowRole role) => RowKeys.FindRows(roles, role, role) is [_, ..] rows ? new(own, rows) : null;

        Selection? FindSeparate(Selection? side) => side?.Samples == own ? null : side;
    }

    private static string ComputeDigest(PartySamples samples, DeviceJob job)
    {
        ulong[] rows = Array.ConvertAll(samples.All, row => (ulong)RowHashes.HashRow(samples, row));
        ulong[] groups = Array.ConvertAll(samples.All, row => (ulong)(RowHashes.HashGroup(samples, row) ?? 0));
        return $"{OrderedDigest.Compute(ReadingGroup.Alone, rows, groups)} {job.Seed} {job.Compare} {job.GroupColumn} {job.TimeColumn}";
    }
}
