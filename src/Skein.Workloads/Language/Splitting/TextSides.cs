using Skein.Data.Preprocessing.Decisions;
using Skein.Workloads.Language.Corpus;
using Skein.Workloads.Migrations;

namespace Skein.Workloads.Language.Splitting;

/// <summary>The split of plain text. A side that was not asked for is null.</summary>
/// <remarks>
/// By default, no more text is held out than is scored. The passages of each side are joined in their order, and cut into windows. The
/// <c>language-model</c> workload with <c>--text</c> holds out the end of its text instead.
/// </remarks>
internal sealed record TextSides(TextSelection Training, TextSelection? Validation, TextSelection? Test)
{
    // The splitter sees only a sample of a long corpus's passages, so that its memory follows the held-out text.
    private const int FewestCandidates = 20_000, CandidatesPerHeldOut = 4;
    private const double Growth = 1.25, LargestGrownShare = 0.5;

    /// <summary>Holds out passages from all parts of a corpus. Collective.</summary>
    /// <param name="text">The corpus.</param>
    /// <param name="shares">How much to hold out.</param>
    /// <param name="min">The fewest tokens of a useful side. Passages differ in length, so a draw with fewer is enlarged.</param>
    /// <param name="request">The options.</param>
    public static TextSides Split(PlainText text, HeldOutShares shares, int min, SplitRequest request)
    {
        TokenCorpus corpus = text.Corpus;
        if (!request.Rules.SharesHoldOut) return ReleasedCorpusSplit.HoldOutEnd(corpus, shares);
        if (shares == default) return new(TextSelection.OfAll(corpus), Validation: null, Test: null);

        const string Name = "passages";
        string digest = $"{corpus.Length}:{corpus.ComputeChecksum():x8} {shares.Validation is not null} {shares.Test is not null}";
        StoredSides? sides = request.Decisions?.Find<StoredSides>(Name, digest);
        if (sides is null)
        {
            sides = Draw(text, shares, min, request, digest);
            request.Decisions?.Set(Name, sides);
        }

        request.Notices.AddRange(sides.Notices);
        TokenRange[] heldOut = [.. sides.Validation ?? [], .. sides.Test ?? []];
        return new(Select(heldOut)!.Invert(), Select(sides.Validation), Select(sides.Test));

        TextSelection? Select(TokenRange[]? ranges) => ranges is null
            ? null
            : new(corpus, ranges.OrderBy(static range => range.Start).Select(static range => (range.Start, range.End)));
    }

    /// <summary>Adapts a request to passages, of which every rank has the same, and which have no groups.</summary>
    public static SplitRequest ForPassages(SplitRequest request) =>
        request with { Unit = "passage", Ranks = ReadingGroup.Alone, GroupColumn = null };

    private static StoredSides Draw(PlainText text, HeldOutShares shares, int min, SplitRequest request, string digest)
    {
        Passage[] passages = text.Whole?.ListPassages() ?? SampleCandidates(text, (shares.Test ?? 0) + (shares.Validation ?? 0));
        double sampled = text.Whole is null ? (double)passages.Length / text.Corpus.Records : 1;
        SampleKeys keys = Passage.CollectKeys(sampled < 1 ? $"a sample of {text.Name}" : text.Name, passages);
        shares = new(shares.Test / sampled, shares.Validation / sampled);
        while (true)
        {
            List<Notice> notices = [];
            RowRole[] roles = Splitter.Assign(keys, shares, ForPassages(request) with { Notices = notices });
            TokenRange[]? test = shares.Test is null ? null : Select(RowRole.Test);
            TokenRange[]? validation = shares.Validation is null ? null : Select(RowRole.Validation);
            var grown = new HeldOutShares(Grow(shares.Test, test), Grow(shares.Validation, validation));
            if (grown == shares) return new(validation, test, [.. notices]) { Digest = digest };
            shares = grown;

            TokenRange[] Select(RowRole side) => [.. passages.Where((_, at) => roles[at] == side).Select(static passage => passage.Range)];
        }

        double? Grow(double? share, TokenRange[]? side) =>
            side?.Sum(static range => (long)range.Length) < min && share < LargestGrownShare ? share * Growth : share;
    }

    // A sample by content has either all copies of a passage, or none.
    private static Passage[] SampleCandidates(PlainText text, double heldOut)
    {
        long all = text.Corpus.Records;
        double share = Math.Clamp((double)FewestCandidates / all, Math.Min(1, CandidatesPerHeldOut * heldOut), 1);
        Passage[] own = [.. text.ReadShare().Where(IsSampled)];
        long count = text.Ranks.Total(own.Length);
        if (Splitter.IsNearPlan(count, share * all)) return text.Ranks.Concat(own);

        // Too few passages differ. The audit then warns of the score.
        own = [.. text.ReadShare().Select(static passage => passage with { Hash = (ulong)passage.Range.Start }).Where(IsSampled)];
        return text.Ranks.Concat(own);

        bool IsSampled(Passage passage) => HoldOut.Draw(passage.Hash, seed: 0) < share;
    }

    /// <summary>The held-out passages, as a run stores them.</summary>
    private sealed record StoredSides(TokenRange[]? Validation, TokenRange[]? Test, Notice[] Notices) : Decision;
}
