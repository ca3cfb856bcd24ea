using Skein.Data;
using Skein.Data.Preprocessing;
using Skein.Workloads.Language;

namespace Skein.Workloads.FineTuning;

/// <summary>This rank's rows of a corpus of examples, each with its role in the split. A row keeps all of its windows.</summary>
/// <param name="corpus">The examples, which start as training rows.</param>
/// <param name="group">The ranks.</param>
internal sealed class ExampleShare(TokenCorpus corpus, ReadingGroup group)
{
    // A few frequent rows could otherwise make a split many times too large, or leave it nearly empty.
    private const int MostDeviation = 3;

    private readonly ulong[] hashes = [.. corpus.ReadShare().Select(static one => one.Record.RowHash).Where(static hash => hash != 0)];

    public TokenCorpus Corpus => corpus;

    private RowRole[] Roles => field ??= new RowRole[hashes.Length];

    /// <summary>Returns whether the number of chosen rows is close enough to the planned one.</summary>
    public static bool IsNearPlan(long chosen, double planned) => chosen * MostDeviation >= planned && chosen <= planned * MostDeviation;

    /// <summary>Returns the number of all ranks' rows with a role. Collective.</summary>
    public long CountRows(RowRole role) => group.Total(Roles.Count(own => own == role));

    /// <summary>Gives random training rows another role. Collective.</summary>
    /// <param name="role">Their new role.</param>
    /// <param name="holdOut">Chooses them.</param>
    /// <param name="keepsCopiesTogether">Whether equal rows share their role, unless too few rows differ for that.</param>
    /// <param name="groups">Chooses whole groups instead, whose copies in other groups are then left out; or null.</param>
    public void SetAside(RowRole role, HoldOut holdOut, bool keepsCopiesTogether, ExampleGroups? groups = null)
    {
        int[] rows = [.. Enumerable.Range(0, hashes.Length).Where(row => Roles[row] == RowRole.Training)];
        bool[]? wholeGroups = role == RowRole.Test ? groups?.ChooseTest(rows, holdOut) : groups?.ChooseValidation(rows, holdOut);
        bool[] areChosen = wholeGroups ?? Choose(rows, holdOut, keepsCopiesTogether);
        foreach ((int at, int row) in rows.Index())
        {
            if (areChosen[at]) Roles[row] = role;
        }

        if (wholeGroups is not null) LeaveOutCopiesOf(role);
    }

    /// <summary>Returns this rank's sequences with a role, and the number of their learned tokens.</summary>
    public (IndexedSequence[] Sequences, long Learned) ListSequences(RowRole role)
    {
        List<IndexedSequence> sequences = [];
        long learned = 0;
        int row = -1;
        foreach ((long start, TokenRecord record) in corpus.ReadShare())
        {
            if (record.RowHash != 0) row++;
            // A document of a single token has nothing to predict.
            if (record.Length < 2 || Roles[row] != role) continue;
            sequences.Add(new(start, record.Length, record.Checksum));
            learned += record.Tag;
        }

        return ([.. sequences], learned);
    }

    /// <summary>Returns for each of this rank's test rows whether it has a copy among the other rows. Collective.</summary>
    /// <param name="separate">The rows of separate test data; null if the test rows are among these.</param>
    public bool[] FindCopies(ExampleShare? separate)
    {
        ulong[] all = separate is null ? hashes : [.. hashes, .. separate.hashes];
        int[] trainedCopies = [.. all.Select((_, row) => IsTest(row) || Roles[row] == RowRole.LeftOut ? 0 : 1)];
        ByKey.Sum(group, all, trainedCopies);
        return [.. Enumerable.Range(0, all.Length).Where(IsTest).Select(row => trainedCopies[row] > 0)];

        bool IsTest(int row) => row >= hashes.Length || Roles[row] == RowRole.Test;
    }

    /// <summary>Makes test rows of those rows of separate test data that training has not seen.</summary>
    /// <param name="areSeen">Whether each of this rank's rows has a copy, or its group, in the training data.</param>
    public void SetAsideUnseen(bool[] areSeen)
    {
        foreach ((int row, bool isSeen) in areSeen.Index())
        {
            if (!isSeen) Roles[row] = RowRole.Test;
        }
    }

    private bool[] Choose(int[] rows, HoldOut holdOut, bool keepsCopiesTogether)
    {
        long[] starts = group.Starts(rows.Length);
        ValidationSplit split = holdOut.Stratified([starts[^1]]);
        bool[] areChosen = [.. rows.Select((_, at) => split.IsHeldOut(label: 0, starts[group.Rank] + at))];
        if (!keepsCopiesTogether) return areChosen;

        bool[] together = ChooseWithCopies(Array.ConvertAll(rows, row => hashes[row]), areChosen, starts[group.Rank]);
        long chosen = group.Total(together.Count(static isChosen => isChosen));
        return IsNearPlan(chosen, split.ValidationRows) && chosen < starts[^1] ? together : areChosen;
    }

    // If most training rows are such copies, they stay, and get a warning.
    private void LeaveOutCopiesOf(RowRole role)
    {
        int[] heldOutCopies = Array.ConvertAll(Roles, own => own == role ? 1 : 0);
        ByKey.Sum(group, hashes, heldOutCopies);
        int[] copies = [.. Enumerable.Range(0, hashes.Length).Where(row => Roles[row] == RowRole.Training && heldOutCopies[row] > 0)];
        long copied = group.Total(copies.Length);
        long trained = CountRows(RowRole.Training);
        if (2 * copied > trained) return;
        foreach (int row in copies) Roles[row] = RowRole.LeftOut;
    }

    // Each copy follows the first one.
    private bool[] ChooseWithCopies(ulong[] ofRows, bool[] areChosen, long offset)
    {
        int[] firstRows = ByKey.First(group, ofRows);
        int[] votes = [.. firstRows.Select((first, at) => first == offset + at && areChosen[at] ? 1 : 0)];
        ByKey.Sum(group, ofRows, votes);
        return Array.ConvertAll(votes, static vote => vote > 0);
    }
}
