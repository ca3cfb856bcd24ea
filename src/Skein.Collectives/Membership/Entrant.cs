using System.Globalization;
using System.Text;

namespace Skein.Collectives.Rendezvous;

/// <summary>A process that has entered a generation of an elastic job.</summary>
/// <param name="Process">The number that its launcher gave it.</param>
/// <param name="Restarts">How many processes had that number before.</param>
/// <param name="Address">Where it listens.</param>
/// <param name="Text">All of it, as it stands in the store.</param>
internal sealed record Entrant(int Process, int Restarts, RankAddress Address, string Text)
{
    public static string Write(int process, int restarts, RankAddress address) =>
        string.Create(CultureInfo.InvariantCulture, $"{process} {restarts} {Encoding.UTF8.GetString(address.Encode())}");

    /// <exception cref="RendezvousException">It is nothing that <see cref="Write"/> has made.</exception>
    public static Entrant Read(string text)
    {
        string[] parts = text.Split(' ', 3);
        return parts.Length == 3 && int.TryParse(parts[0], CultureInfo.InvariantCulture, out int process)
            && int.TryParse(parts[1], CultureInfo.InvariantCulture, out int restarts)
            ? new Entrant(process, restarts, RankAddress.Decode(Encoding.UTF8.GetBytes(parts[2])), text)
            : throw new RendezvousException(
                "the rendezvous store contains a malformed entry; check that all ranks run the same version of Skein");
    }

    /// <summary>Reads the ranks of a generation, as its outcome names them.</summary>
    public static Entrant[] ReadAll(string text) => [.. text.Split('\n').Select(Read)];

    /// <summary>Returns what <see cref="ReadAll"/> reads.</summary>
    public static string WriteAll(IEnumerable<Entrant> entrants) => string.Join('\n', entrants.Select(static entrant => entrant.Text));

    /// <summary>Tells whether it is the same process, wherever it listens.</summary>
    public bool IsOf(Entrant other) => (Process, Restarts) == (other.Process, other.Restarts);
}
