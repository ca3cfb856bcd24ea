using Skein.Workloads.Language.Corpus;
using Skein.Workloads.Migrations;

namespace Skein.Workloads.FineTuning;

/// <summary>This rank's rows of a corpus of examples, each with its role in the split. A row keeps all of its windows.</summary>
internal sealed record ExampleShare(TokenCorpus Corpus, SampleKeys Keys, RowRole[] Roles)
{
    public const int FewestToValidate = 10;

    /// <summary>Reads the keys of the rows, which start as training rows.</summary>
    public static ExampleShare Read(string name, TokenCorpus corpus)
    {
        (ulong Content, ulong Group)[] rows =
            [.. corpus.ReadShare().Select(static one => (one.Record.RowHash, one.Record.Group)).Where(static row => row.RowHash != 0)];
        ulong[] contents = Array.ConvertAll(rows, static row => row.Content);
        ulong[] groups = Array.ConvertAll(rows, static row => row.Group);
        return new(corpus, new(name, new short[rows.Length], contents, groups), new RowRole[rows.Length]);
    }

    /// <summary>Returns the rows with their roles. Too few rows get no validation split. Collective.</summary>
    /// <inheritdoc cref="Splitter.Assign"/>
    public ExampleShare Split(HeldOutShares shares, SplitRequest request, SampleKeys? validation)
    {
        long grouped = request.Ranks.Total(Keys.Groups.Count(static group => group != CellKeys.Missing));
        if (request.GroupColumn is { } column && grouped == 0)
        {
            throw new InvalidDataException(
                $"--group-column '{column}' is absent or empty in {Keys.Name}: name a column that tells which examples belong together");
        }

        if (!request.Rules.SharesHoldOut) return this with { Roles = new ReleasedExampleSplit(Keys, request).Assign(shares) };
        long rows = request.Ranks.Total(Keys.Count);
        if (Math.Round(rows * (1 - (shares.Test ?? 0))) < FewestToValidate) shares = shares with { Validation = null };
        bool hasTest = shares.Test is null;
        RowRole[] roles = request.FindOrDraw(Keys, validation, hasTest, () => Splitter.Assign(Keys, shares, request, validation));
        return this with { Roles = roles };
    }

    /// <summary>Audits these rows against separate test rows, or else against their own. Collective.</summary>
    public SplitAudit Audit(ExampleShare? separate, SplitRequest request)
    {
        SampleKeys tested = separate?.Keys ?? Keys.Select(Roles, RowRole.Test);
        return SplitAudit.Run(Keys.Select(Roles, RowRole.Training), Keys.Select(Roles, RowRole.Validation), tested, request);
    }

    /// <summary>Returns this rank's sequences with a role, and the number of their learned tokens.</summary>
    public (IndexedSequence[] Sequences, long Learned) ListSequences(RowRole role)
    {
        List<IndexedSequence> sequences = [];
        long learned = 0;
        int row = -1;
        foreach ((long start, TokenRecord record) in Corpus.ReadShare())
        {
            if (record.RowHash != 0) row++;
            // A document of a single token has nothing to predict.
            if (record.Length < 2 || Roles[row] != role) continue;
            sequences.Add(new(start, record.Length, record.Checksum));
            learned += record.Tag;
        }

        return ([.. sequences], learned);
    }
}
