using Skein.Workloads.Scheduling;

namespace Skein.Workloads.Recommending;

/// <summary>The training pairs of one rank's users.</summary>
/// <param name="Users">The users, sorted. Higher ranks have the later ones.</param>
/// <param name="ByUser">Their pairs.</param>
internal sealed record TeamPairs(Identifier[] Users, SparseRows ByUser)
{
    /// <summary>Copies all ranks' pairs to the first teams, which divide them as a job of their size would. Collective.</summary>
    /// <returns>This rank's share, which is empty outside those teams.</returns>
    public TeamPairs CopyTo(FitTeams teams, int teamCount)
    {
        if (teams.IsWhole) return this;
        ReadingGroup everyone = SharedReading.Of(teams.Everyone);
        var ranges = new Range[everyone.Size];
        for (int rank = 0; rank < teamCount * teams.Size; rank++)
        {
            int member = rank % teams.Size;
            ranges[rank] = rank < teams.Size ? CountUsersBefore(member)..CountUsersBefore(member + 1) : ranges[member];
        }

        int[] ownSizes = ByUser.Sizes();
        Identifier[] users = Send(range => Users[range]);
        int[] sizes = Send(range => ownSizes[range]);
        Cell[] cells = Send(range => ByUser.Cells[ByUser.Starts[range.Start]..ByUser.Starts[range.End]]);
        return new(users, SparseRows.Of(sizes, cells));

        int CountUsersBefore(int member) => Users.Count(user => ReadingGroup.FindOwner(user.Place, teams.Size) < member);

        T[] Send<T>(Converter<Range, T[]> slice)
            where T : unmanaged => [.. everyone.Exchange(Array.ConvertAll(ranges, slice)).SelectMany(static part => part)];
    }
}
