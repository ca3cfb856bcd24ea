using Skein.Data;
using Skein.Data.Preprocessing;
using Skein.Workloads.Language;

namespace Skein.Workloads.FineTuning;

/// <summary>This rank's sequences of a corpus of examples, on the two sides of its split.</summary>
/// <param name="Training">The sequences to train on.</param>
/// <param name="HeldOut">The others.</param>
/// <param name="Learned">The number of learned tokens in the training sequences of all ranks.</param>
/// <param name="Notices">A warning if held-out rows have copies in training.</param>
internal sealed record ExampleShare(IndexedSequence[] Training, IndexedSequence[] HeldOut, long Learned, Notice[] Notices)
{
    /// <summary>Holds out random rows, each with all of its windows. Collective.</summary>
    /// <param name="corpus">The examples.</param>
    /// <param name="holdOut">Chooses the rows; null holds out none.</param>
    /// <param name="group">The ranks.</param>
    /// <param name="groups">Chooses whole groups instead; or null.</param>
    public static ExampleShare Split(TokenCorpus corpus, HoldOut? holdOut, ReadingGroup group, ExampleGroups? groups = null)
    {
        IEnumerable<ulong> ofSequences = corpus.ReadShare().Select(static one => one.Record.RowHash);
        ulong[] hashes = holdOut is null ? [] : [.. ofSequences.Where(static hash => hash != 0)];
        long[] starts = group.Starts(hashes.Length);
        ValidationSplit? split = holdOut?.Stratified([starts[^1]]);
        bool[] areHeldOut = [.. hashes.Select((_, row) => split!.IsHeldOut(label: 0, starts[group.Rank] + row))];
        if (holdOut is not null && groups is not null)
        {
            areHeldOut = groups.Choose([.. Enumerable.Range(0, hashes.Length)], holdOut, isScored: true);
        }

        List<IndexedSequence> training = new(corpus.ShareCount), heldOut = [];
        long learned = 0;
        int current = -1;
        foreach ((long start, TokenRecord record) in corpus.ReadShare())
        {
            if (record.RowHash != 0) current++;
            // A document of a single token has nothing to predict.
            if (record.Length < 2) continue;
            bool isHeldOut = split is not null && areHeldOut[current];
            (isHeldOut ? heldOut : training).Add(new(start, record.Length, record.Checksum));
            if (!isHeldOut) learned += record.Tag;
        }

        learned = group.Total(learned);
        Notice[] notices = split is null ? [] : WarnOfCopies(hashes, areHeldOut, group.Total(areHeldOut.Count(true)), group);
        return new([.. training], [.. heldOut], learned, notices);
    }

    private static Notice[] WarnOfCopies(ulong[] hashes, bool[] areHeldOut, long heldOutRows, ReadingGroup group)
    {
        int[] trainedCopies = Array.ConvertAll(areHeldOut, static isHeldOut => isHeldOut ? 0 : 1);
        ByKey.Sum(group, hashes, trainedCopies);
        long copies = group.Total(areHeldOut.Where((isHeldOut, row) => isHeldOut && trainedCopies[row] > 0).Count());
        string warning = $"{copies:N0} of {heldOutRows:N0} held-out examples have a copy in training, so the test loss is too low";
        return copies == 0 ? [] : [new(NoticeCode.DuplicateLeakage, warning)];
    }
}
