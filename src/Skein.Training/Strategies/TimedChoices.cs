namespace Skein.Training.Strategies;

/// <summary>One line of a run's log of <see cref="TimedChoices"/>.</summary>
/// <param name="Step">The number of steps that were complete, counted across all fits. The value applies from the next step on.</param>
/// <param name="Name">The setting that was chosen. Null marks a restart, after which every setting has its default again.</param>
/// <param name="Value">The chosen value, in a format that the setting's owner defines.</param>
internal sealed record TimedChoice(long Step, string? Name, string? Value)
{
    /// <summary>Returns the line that says that training has resumed after <paramref name="step"/>, with a new strategy.</summary>
    public static TimedChoice RestartAt(long step) => new(step, null, null);
}

/// <summary>
/// The log of autotuned settings that affect the bits of the result, such as the bucket layout. A run records the values that it chose by
/// timing, so that a replay can use the same ones and be bitwise equal. Every rank has its own instance, and makes the same calls. Not
/// thread-safe.
/// </summary>
/// <remarks>
/// Before a step, the owner of a setting calls <see cref="Find"/> if <see cref="IsReplaying"/>, and otherwise times and chooses. In both
/// cases it then calls <see cref="Record"/>. A value that it restores from a checkpoint must be recorded again.
/// </remarks>
internal sealed class TimedChoices
{
    private readonly OrderedDictionary<string, string> current = [];
    private List<TimedChoice>? replayed;
    private Action<TimedChoice>? write;

    /// <summary>Whether the choices are those of an earlier run, so that nothing may be timed.</summary>
    public bool IsReplaying => replayed is not null;

    /// <summary>
    /// A value that the setting's owner must use instead of timing, if timing could have chosen it; or null. The checks of a strategy set
    /// it to test one particular choice.
    /// </summary>
    public TimedChoice? Proposal { get; set; }

    /// <summary>Replays the log of an earlier run. Of steps that the run repeated, only the last attempt counts.</summary>
    public void Replay(IEnumerable<TimedChoice> log)
    {
        replayed = [];
        foreach (TimedChoice choice in log)
        {
            if (choice.Name is null) replayed.RemoveAll(earlier => earlier.Step >= choice.Step);
            replayed.Add(choice);
        }
    }

    /// <summary>Returns the replayed run's value after <paramref name="step"/> complete steps; null if it used the default.</summary>
    public string? Find(long step, string name)
    {
        for (int i = replayed!.Count - 1; i >= 0; i--)
        {
            TimedChoice choice = replayed[i];
            if (choice.Step <= step && (choice.Name is null || choice.Name == name)) return choice.Value;
        }

        return null;
    }

    /// <summary>Returns the replayed run's first value of a setting that does not change; null if it has none.</summary>
    public string? FindFirst(string name) => replayed!.Find(choice => choice.Name == name)?.Value;

    /// <summary>Returns a setting's last recorded value; null if it has none.</summary>
    public string? FindLatest(string name) => current.GetValueOrDefault(name);

    /// <summary>Records the value that applies after <paramref name="step"/> complete steps, unless the setting already has it.</summary>
    public void Record(long step, string name, string value)
    {
        if (current.TryGetValue(name, out string? before) && before == value) return;
        current[name] = value;
        write?.Invoke(new TimedChoice(step, name, value));
    }

    /// <summary>Passes the values so far to a log, as choices at <paramref name="step"/>, and then every change.</summary>
    public void WriteTo(Action<TimedChoice> log, long step)
    {
        write = log;
        foreach ((string name, string value) in current) log(new TimedChoice(step, name, value));
    }
}
