namespace Skein.Jobs.Strategies;

/// <summary>Remembers how many ranks paid for one fit, so that an elastic job does not pause for trial steps after every loss.</summary>
internal sealed class TimedPlacement
{
    private (int Chosen, int Ranks) own;

    public bool IsRecorded => own.Ranks > 0;

    public void Record(int chosen, int ranks) => own = (chosen, ranks);

    /// <summary>Returns an earlier choice among at least as many ranks as there are now; null if there is none. Collective.</summary>
    public int? Find(ReadingGroup peers)
    {
        own = peers.Concat(own).MaxBy(static choice => choice.Ranks);
        return own.Ranks >= peers.Size ? Math.Min(own.Chosen, peers.Size) : null;
    }
}
