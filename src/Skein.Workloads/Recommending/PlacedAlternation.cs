using Skein.Workloads.Scheduling;

namespace Skein.Workloads.Recommending;

/// <summary>The steps of ALS on the first team, whose results all ranks receive.</summary>
internal sealed class PlacedAlternation
{
    private readonly FitTeams teams;
    private readonly Alternation? ofFirstTeam;

    private PlacedAlternation(FitTeams teams, Alternation whole, Alternation? ofFirstTeam)
    {
        this.teams = teams;
        Whole = whole;
        this.ofFirstTeam = ofFirstTeam;
    }

    /// <summary>The alternation of all ranks, which has the counts of the pairs on each of them.</summary>
    public Alternation Whole { get; }

    /// <summary>Indexes the pairs, after copying them to a first team that is smaller than the job. Collective.</summary>
    public static PlacedAlternation Create(FitTeams teams, TeamPairs own, string[] catalog, int width)
    {
        var whole = new Alternation(teams.Everyone, own.Users, own.ByUser, catalog, width);
        if (teams.IsWhole) return new(teams, whole, null);
        TeamPairs copy = own.CopyTo(teams, teamCount: 1);
        return new(teams, whole, teams.IsFirst ? new(teams.Own!, copy.Users, copy.ByUser, catalog, width) : null);
    }

    /// <inheritdoc cref="Alternation.Step"/>
    public double Step(float[] items, AlsConstants constants)
    {
        if (teams.IsWhole) return Whole.Step(items, constants);
        ReadingGroup everyone = SharedReading.Of(teams.Everyone);
        double loss = everyone.Together(() => ofFirstTeam?.Step(items, constants) ?? 0);
        teams.Everyone.Broadcast(items.AsSpan(), root: 0);
        return everyone.Concat(loss)[0];
    }
}
