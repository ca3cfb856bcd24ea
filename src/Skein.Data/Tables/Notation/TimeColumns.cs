using System.Collections.Concurrent;

namespace Skein.Data.Tables.Notation;

/// <summary>
/// Decides per column whether 12:30 is a number of seconds or a bad cell, from the first values in the table. So all passes and ranks skip
/// the same rows. Private rows have no vote, so there it is always a number.
/// </summary>
internal sealed class TimeColumns(Table table)
{
    private const int Voters = 1000;

    private readonly ConcurrentDictionary<int, bool> found = [];

    /// <summary>Returns whether a column has more times of day or durations than plain numbers.</summary>
    public bool Contains(int column) => !table.Options.SkipsTimeSpellings && found.GetOrAdd(column, Search);

    private bool Search(int column) =>
        table.Options.IsolatesRows || ListVotes(column).Where(static vote => vote != 0).Take(Voters).Sum() > 0;

    private IEnumerable<int> ListVotes(int column)
    {
        foreach (RawBatch batch in table.ReadFromStart(column))
        {
            for (int row = 0; row < batch.Count; row++) yield return TimeText.Vote(batch.Columns[0].TextOf(row));
        }
    }
}
