using Skein.Data;
using Skein.Data.Preprocessing;
using Skein.Workloads.Language;

namespace Skein.Workloads.FineTuning;

/// <summary>Splits and checks a corpus of examples by the groups of <c>--group-column</c>. All methods are collective.</summary>
/// <param name="column">The option's value.</param>
/// <param name="ranks">The ranks.</param>
/// <param name="notices">Takes the findings.</param>
internal sealed class ExampleGroups(string column, ReadingGroup ranks, List<Notice> notices)
{
    private readonly DeclaredGroups groups = new(column, "example", ranks, notices);
    private GroupedSamples? training;

    /// <summary>Whether the group of each of this rank's rows of test data was trained on; null if that holds for all or none.</summary>
    public bool[]? SeenTestRows { get; private set; }

    /// <summary>Takes the training data, and then any test data, which gets a warning if it shares groups with the former.</summary>
    /// <exception cref="InvalidDataException">The training data has no groups.</exception>
    public void Add(CorpusFiles files, TokenCorpus corpus)
    {
        IEnumerable<TokenRecord> rows = files.IsText ? [] : corpus.ReadShare().Select(static one => one.Record);
        ulong[] hashes = [.. rows.Where(static row => row.RowHash != 0).Select(static row => row.Group)];
        var samples = new GroupedSamples(files.Name, new short[hashes.Length], hashes);
        if (training is not null)
        {
            groups.CheckMissing(training.Groups, training.Name);
            SeenTestRows = groups.CreateTestKeys(samples, training.Groups, training.Name).Seen;
            return;
        }

        training = samples;
        if (ranks.Total(hashes.Count(static hash => hash != CellKeys.Missing)) > 0) return;
        throw new InvalidDataException(files.IsText
            ? $"--group-column '{column}' does not apply to {files.Name}, which is plain text: put its documents into a table's 'text'"
            : $"--group-column '{column}' is absent or empty in {files.Name}: name a column that tells which examples belong together");
    }

    /// <summary>Returns whether each of some training rows is held out with its group for the test.</summary>
    /// <param name="rows">Indices among this rank's rows.</param>
    /// <param name="holdOut">Has the share and the seed.</param>
    /// <exception cref="InvalidDataException">There are fewer than two groups.</exception>
    public bool[] ChooseTest(int[] rows, HoldOut holdOut) => MarkHeldOut(groups.Split(Select(rows), holdOut, isScored: true));

    /// <summary>Returns the same for validation; null, with a note, if whole groups would be far more or fewer rows than planned.</summary>
    public bool[]? ChooseValidation(int[] rows, HoldOut holdOut)
    {
        RowKeys keys = groups.CreateKeys(Select(rows));
        if (keys.CountUnits(upTo: 2) == 2)
        {
            bool[] areChosen = MarkHeldOut(holdOut.Roles(keys));
            long chosen = ranks.Total(areChosen.Count(static isChosen => isChosen));
            long all = ranks.Total(rows.Length);
            if (ExampleShare.IsNearPlan(chosen, holdOut.Share * all)) return areChosen;
        }

        notices.Add(NoticeCode.ScoreCaveat,
            $"the groups of '{column}' are too few or uneven to validate on whole ones, so random examples choose the saved step");
        return null;
    }

    private static bool[] MarkHeldOut(RowRole[] roles) => Array.ConvertAll(roles, static role => role == RowRole.Validation);

    private GroupedSamples Select(int[] rows) =>
        new(training!.Name, new short[rows.Length], Array.ConvertAll(rows, row => training.Groups[row]));
}
