namespace Skein.Collectives.Configuration;

/// <summary>The settings of a job in <see cref="DebugMode"/>.</summary>
/// <param name="WaitingRank">The rank that waits for a debugger before the program's first line; null for none.</param>
internal sealed record DebugSession(int? WaitingRank)
{
    /// <summary>The start of the line in which a rank prints its process ID.</summary>
    public const string Announcement = "skein: debug rank ";

    private const string AnyRank = "any";

    private static readonly TimeSpan PollInterval = TimeSpan.FromMilliseconds(100);

    /// <summary>Returns the session that the variables declare; null if there is none.</summary>
    /// <exception cref="RendezvousException">The variable is malformed.</exception>
    public static DebugSession? Read(Func<string, string?> variable)
    {
        if (!DebugMode.IsDeclared(variable)) return null;
        string text = variable(DebugMode.Variable)!;
        if (text == AnyRank) return new DebugSession(WaitingRank: null);
        return int.TryParse(text, NumberStyles.None, CultureInfo.InvariantCulture, out int rank)
            ? new DebugSession(rank)
            : throw new RendezvousException(
                $"{DebugMode.Variable} is '{text}': it must be the rank that waits for a debugger, such as 0, or {AnyRank} for no rank "
                + "to wait");
    }

    /// <summary>If this process is a rank to debug, prints its ID. If it is the <see cref="WaitingRank"/>, waits for a debugger.</summary>
    /// <exception cref="RendezvousException">A variable is malformed.</exception>
    public static void AwaitDebugger()
    {
        if (Read(Environment.GetEnvironmentVariable) is not { } session || !LauncherEnvironment.HasRank()) return;
        int rank = LauncherEnvironment.Read().Rank;
        bool waits = rank == session.WaitingRank;
        if (!waits && session.WaitingRank is not null) return;

        string process = $"{Announcement}{rank} in process {Environment.ProcessId} on {Environment.MachineName}";
        Console.Error.WriteLine(waits ? $"{process}: it waits until a .NET debugger attaches" : process);
        long start = Stopwatch.GetTimestamp();
        while (waits && !Debugger.IsAttached && Stopwatch.GetElapsedTime(start) < DebugMode.Timeout) Task.Delay(PollInterval).Wait();
    }
}
