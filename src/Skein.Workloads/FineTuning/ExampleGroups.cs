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

    /// <summary>Takes the training data, and then any test data, which gets a warning if it shares groups with the former.</summary>
    /// <exception cref="InvalidDataException">The training data has no groups.</exception>
    public void Add(CorpusFiles files, TokenCorpus corpus)
    {
        IEnumerable<TokenRecord> rows = files.IsText ? [] : corpus.ReadShare().Select(static one => one.Record);
        ulong[] hashes = [.. rows.Where(static row => row.RowHash != 0).Select(static row => row.Group)];
        var samples = new GroupedSamples(files.Name, new short[hashes.Length], hashes);
        if (training is not null)
        {
            groups.CreateTestKeys(samples, training.Groups, training.Name);
            return;
        }

        training = samples;
        if (ranks.Total(hashes.Count(static hash => hash != CellKeys.Missing)) > 0) return;
        throw new InvalidDataException(files.IsText
            ? $"--group-column '{column}' does not apply to {files.Name}, which is plain text: put its documents into a table's 'text'"
            : $"--group-column '{column}' is absent or empty in {files.Name}: name a column that tells which examples belong together");
    }

    /// <summary>Returns whether each of some training rows is held out with its group.</summary>
    /// <param name="rows">Indices among this rank's rows.</param>
    /// <param name="holdOut">Has the share and the seed.</param>
    /// <param name="isScored">Whether the held-out rows give the test loss.</param>
    /// <exception cref="InvalidDataException">There are fewer than two groups.</exception>
    public bool[] Choose(int[] rows, HoldOut holdOut, bool isScored)
    {
        var samples = new GroupedSamples(training!.Name, new short[rows.Length], Array.ConvertAll(rows, row => training.Groups[row]));
        return Array.ConvertAll(groups.Split(samples, holdOut, isScored), static role => role == RowRole.Validation);
    }
}
