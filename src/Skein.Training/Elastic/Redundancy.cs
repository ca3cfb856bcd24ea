using System.Globalization;

namespace Skein.Training.Elastic;

/// <summary>
/// Settings for backing up each rank's state in other ranks' memory, so that a failed rank's state can be recovered without a checkpoint on
/// disk. Immutable; must be the same on every rank.
/// </summary>
/// <remarks>
/// A rank snapshots its state at the start of a step and sends it while computing; the optimizer update waits for the transfer. With copies
/// or parity, a backup that survives R failures sends R times the rank's state. State that is already replicated on more than R ranks is
/// not sent. The previous backup is kept while the next is built, which doubles the memory.
/// </remarks>
internal sealed record Redundancy
{
    private const string ParityName = "parity";

    /// <summary>Creates settings that survive a number of simultaneous rank failures.</summary>
    /// <param name="losses">The number of failures, 1 or more; capped at the world size minus one.</param>
    /// <param name="useParity">See <see cref="UseParity"/>.</param>
    public Redundancy(int losses, bool useParity = false)
    {
        ArgumentOutOfRangeException.ThrowIfLessThan(losses, 1);
        Losses = losses;
        UseParity = useParity;
    }

    private Redundancy() { }

    /// <summary>Keeps no backups, so that sharded state survives a failure only in a checkpoint.</summary>
    public static Redundancy None { get; } = new();

    /// <summary>The number of simultaneous rank failures that the in-memory backups can recover from; 0 for <see cref="None"/>.</summary>
    public int Losses { get; }

    /// <summary>
    /// Whether the backups are Reed-Solomon parity instead of full copies. To survive R failures among N ranks, parity needs memory of R /
    /// min(N - R, 16) times a rank's state, while copies need R times. Parity sends the same traffic but costs some computation.
    /// </summary>
    public bool UseParity { get; }

    /// <summary>
    /// The interval between in-memory backups in steps, 1 or more, which bounds the steps repeated after a failure. Null (the default)
    /// picks an interval at which backups take about 2% of the training time.
    /// </summary>
    public int? EverySteps
    {
        get;
        init
        {
            if (value is { } steps) ArgumentOutOfRangeException.ThrowIfLessThan(steps, 1);
            field = value;
        }
    }

    /// <summary>Parses the value of <c>--redundancy</c>: a number of failures, optionally followed by <c>:parity</c>.</summary>
    /// <exception cref="FormatException">The text has another form.</exception>
    public static Redundancy Parse(string text)
    {
        string[] parts = text.Split(':', 2);
        return int.TryParse(parts[0], NumberStyles.None, CultureInfo.InvariantCulture, out int losses) && losses > 0
            && (parts.Length == 1 || parts[1] == ParityName)
            ? new Redundancy(losses, parts.Length == 2)
            : throw new FormatException(
                $"the redundancy is '{text}': expected the number of simultaneous rank failures to survive, as in 1 or 2:{ParityName}");
    }

    /// <summary>Formats this value in the syntax that <see cref="Parse"/> accepts.</summary>
    public override string ToString() => UseParity ? $"{Losses}:{ParityName}" : $"{Losses}";
}
