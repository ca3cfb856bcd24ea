using System.Security.Cryptography;
using System.Text;
using System.Text.Json;
using Skein.Collectives.Files;
using Skein.Federated.Privacy.Accounting;

namespace Skein.Federated;

/// <summary>
/// Writes down the rounds of a training, each line with the hash of itself and of all before it, so that nothing can be changed, left out
/// or put in between without a trace. A round is on the disk when <see cref="Add"/> returns. Not thread-safe; one at a time writes a file.
/// </summary>
/// <remarks>
/// Who may write to the file can write all of it anew, or end it earlier. Whoever wants to find that out keeps <see cref="Head"/>
/// elsewhere.
/// </remarks>
public sealed class RoundLedger : IDisposable
{
    /// <summary>The file's name in the directory of a run.</summary>
    public const string FileName = "ledger.jsonl";

    private const int HashDigits = 64;
    private const string HashName = ",\"hash\":\"", End = "\"}";

    private static readonly JsonSerializerOptions Format = new() { PropertyNamingPolicy = JsonNamingPolicy.SnakeCaseLower };

    private static readonly StoredFormat Stored = new("skein-ledger", 1);

    private readonly FileStream file;

    /// <summary>Begins a ledger, or goes on with that of the file.</summary>
    /// <exception cref="InvalidDataException">The file was changed; names the round.</exception>
    /// <exception cref="IOException">The file cannot be written to.</exception>
    public RoundLedger(string path)
    {
        // A buffer would keep a line that could not be written, and write it along with the next.
        file = new FileStream(path, FileMode.OpenOrCreate, FileAccess.ReadWrite, FileShare.Read, bufferSize: 0);
        try
        {
            byte[] content = new byte[file.Length];
            file.ReadExactly(content);
            // A line that the end of a process or machine has cut off was never acknowledged.
            int whole = content.AsSpan().LastIndexOf((byte)'\n') + 1;
            List<LedgerEntry> entries = Read(path, content.AsSpan(0, whole), out string head);
            file.SetLength(whole);
            file.Position = whole;
            (Head, Rounds) = (head, entries.Count);
        }
        catch
        {
            file.Dispose();
            throw;
        }
    }

    /// <summary>The hash of all rounds so far: 64 hexadecimal digits.</summary>
    public string Head { get; private set; }

    /// <summary>The number of rounds.</summary>
    public int Rounds { get; private set; }

    /// <summary>Adds the next round.</summary>
    /// <exception cref="IOException">It cannot be written, and is not there.</exception>
    public void Add(LedgerEntry entry)
    {
        ArgumentNullException.ThrowIfNull(entry);
        if (entry.Round != Rounds + 1)
        {
            throw new ArgumentException(
                $"round {entry.Round} is to follow round {Rounds} in the ledger: write down every round once", nameof(entry));
        }

        string text = $"{JsonSerializer.Serialize(entry, Format)[..^1]},\"version\":{Stored.Version}";
        string hash = Hash(Head, Encoding.UTF8.GetBytes(text));
        long end = file.Position;
        try
        {
            file.Write(Encoding.UTF8.GetBytes($"{text}{HashName}{hash}{End}\n"));
            file.Flush(flushToDisk: true);
        }
        catch
        {
            file.SetLength(end);
            file.Position = end;
            throw;
        }

        (Head, Rounds) = (hash, entry.Round);
        FederatedInstruments.Record(entry);
    }

    /// <summary>
    /// Reads a ledger that nobody is writing, and checks that no byte of it was changed, and that the ε of each round follows from the
    /// sampling and noise of all rounds up to it.
    /// </summary>
    /// <param name="path">The file.</param>
    /// <param name="head">What <see cref="Head"/> was at its end.</param>
    /// <exception cref="InvalidDataException">Something does not fit; names the round.</exception>
    public static IReadOnlyList<LedgerEntry> Verify(string path, out string head)
    {
        IReadOnlyList<LedgerEntry> entries = Read(path, File.ReadAllBytes(path), out head);
        var accountant = new RenyiAccountant();
        foreach (LedgerEntry entry in entries)
        {
            if (entry.Arrived + entry.Dropped.Count != entry.Members.Count || !entry.Dropped.All(entry.Members.Contains))
            {
                throw new InvalidDataException(
                    $"round {entry.Round} had {entry.Members.Count} members, of whom {entry.Arrived} arrived and "
                    + $"{entry.Dropped.Count} dropped out: that does not add up");
            }

            if (entry.Privacy is not { } privacy) continue;
            accountant.Spend(new SampledGaussian(privacy.SamplingRate, privacy.NoiseMultiplier), privacy.Steps);
            double epsilon = accountant.CostAt(privacy.Delta).Epsilon;
            if (Math.Abs(epsilon - privacy.Epsilon) <= 1e-9 * epsilon) continue;
            throw new InvalidDataException(
                $"round {entry.Round} claims an epsilon of {privacy.Epsilon}, and the sampling and noise of the rounds up to it give "
                + $"{epsilon}");
        }

        return entries;
    }

    /// <inheritdoc/>
    public void Dispose() => file.Dispose();

    private static List<LedgerEntry> Read(string path, ReadOnlySpan<byte> content, out string head)
    {
        head = new string('0', HashDigits);
        var entries = new List<LedgerEntry>();
        while (!content.IsEmpty)
        {
            int round = entries.Count + 1, length = content.IndexOf((byte)'\n');
            ReadOnlySpan<byte> line = length < 0 ? [] : content[..length];
            Stored.Check($"round {round} of {path}", line);
            int text = line.Length - HashName.Length - HashDigits - End.Length;
            if (text < 0) throw Changed(round);
            string hash = Hash(head, line[..text]);
            if (!line[text..].SequenceEqual(Encoding.UTF8.GetBytes(HashName + hash + End))) throw Changed(round);
            var entry = JsonSerializer.Deserialize<LedgerEntry>([.. line[..text], (byte)'}'], Format)!;
            if (entry.Round != round) throw new InvalidDataException($"round {entry.Round} stands where round {round} should");
            entries.Add(entry);
            head = hash;
            content = content[(length + 1)..];
        }

        return entries;
    }

    private static string Hash(string before, ReadOnlySpan<byte> text) =>
        Convert.ToHexStringLower(SHA256.HashData([.. Convert.FromHexString(before), .. text]));

    private static InvalidDataException Changed(int round) =>
        new($"round {round} of the ledger was changed after it was written: its hash is not that of what stands there");
}
