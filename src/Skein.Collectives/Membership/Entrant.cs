namespace Skein.Collectives.Membership;

/// <summary>
/// A process that has entered a rendezvous. A "roster" is the list of entrants that became ranks, in rank order, which the rendezvous store
/// holds as text.
/// </summary>
/// <param name="Process">The process's number from its launcher. In an elastic job, its rank may differ.</param>
/// <param name="Restarts">The number of earlier processes with the same number, in an elastic job.</param>
/// <param name="Address">The address of the process's listener.</param>
internal readonly record struct Entrant(int Process, int Restarts, RankAddress Address)
{
    // An empty host id and host stand for the previous line's host.
    private const string SameHost = "||";

    /// <summary>Identifies the process, regardless of its address.</summary>
    public (int Process, int Restarts) Id => (Process, Restarts);

    /// <summary>Parses a roster.</summary>
    /// <exception cref="RendezvousException">The roster is malformed.</exception>
    public static Entrant[] ParseRoster(ReadOnlySpan<char> text)
    {
        var entrants = new Entrant[text.Count('\n') + 1];
        for (int i = 0; i < entrants.Length; i++)
        {
            int process = ParseNumber(ReadField(ref text, ' '));
            int restarts = ParseNumber(ReadField(ref text, ' '));
            ReadOnlySpan<char> addressText = ReadField(ref text, '\n');
            RankAddress address = i > 0 && addressText.StartsWith(SameHost, StringComparison.Ordinal)
                ? entrants[i - 1].Address with { Port = ParseNumber(addressText[SameHost.Length..], max: ushort.MaxValue) }
                : RankAddress.Parse(addressText.ToString());
            entrants[i] = new Entrant(process, restarts, address);
        }

        return entrants;
    }

    /// <summary>
    /// Formats a roster, one process a line. Every rank downloads it, so it is shortened in two ways. A line omits its host if the previous
    /// line has the same. The long host ids, which ranks only compare with each other, become small numbers.
    /// </summary>
    public static string FormatRoster(IEnumerable<Entrant> entrants)
    {
        List<string> lines = [];
        Dictionary<string, string> hostNumbers = [];
        RankAddress? previous = null;
        foreach (Entrant entrant in entrants)
        {
            RankAddress address = entrant.Address;
            hostNumbers.TryAdd(address.HostId, hostNumbers.Count.ToString(CultureInfo.InvariantCulture));
            bool isSameHost = address.HostId == previous?.HostId && address.Host == previous.Host;
            RankAddress shortened = isSameHost ? new("", "", address.Port) : address with { HostId = hostNumbers[address.HostId] };
            lines.Add((entrant with { Address = shortened }).Format());
            previous = address;
        }

        return string.Join('\n', lines);
    }

    /// <summary>Formats one line that <see cref="ParseRoster"/> parses.</summary>
    public string Format() =>
        string.Create(CultureInfo.InvariantCulture, $"{Process} {Restarts} {Encoding.UTF8.GetString(Address.Encode())}");

    /// <summary>
    /// Returns whether a roster's entry has this process's identity, host and port. The host id is ignored, because a roster shortens it.
    /// </summary>
    public bool Matches(Entrant listed) => listed.Id == Id && listed.Address.Host == Address.Host && listed.Address.Port == Address.Port;

    private static ReadOnlySpan<char> ReadField(ref ReadOnlySpan<char> text, char separator)
    {
        int end = text.IndexOf(separator);
        ReadOnlySpan<char> field = end < 0 ? text : text[..end];
        text = end < 0 ? default : text[(end + 1)..];
        return field;
    }

    private static int ParseNumber(ReadOnlySpan<char> text, int max = int.MaxValue)
    {
        if (int.TryParse(text, NumberStyles.None, CultureInfo.InvariantCulture, out int number) && number <= max) return number;
        throw new RendezvousException(
            "the rendezvous store contains a malformed entry; check that all ranks run the same version of Skein");
    }
}
