using Skein.Federated.Ledger;
using Skein.Federated.Privacy;

namespace Skein.Federated.Tests;

/// <summary>A ledger shows every change to it.</summary>
public sealed class RoundLedgerTests : IDisposable
{
    private readonly string path = Path.GetTempFileName();

    public void Dispose() => File.Delete(path);

    [Fact]
    [Trait("Tier", "Full")]
    public void Every_altered_byte_is_found_with_its_round()
    {
        string head = Write(rounds: 4);
        IReadOnlyList<LedgerEntry> entries = RoundLedger.Verify(path, out string read);
        Assert.Equal((4, head), (entries.Count, read));
        Assert.Equal(["3", "7"], entries[2].Members);

        byte[] content = File.ReadAllBytes(path);
        int round = 1;
        for (int place = 0; place < content.Length; place++)
        {
            bool isEnd = content[place] == '\n';
            content[place] ^= 1;
            File.WriteAllBytes(path, content);
            string message = Assert.Throws<InvalidDataException>(() => RoundLedger.Verify(path, out _)).Message;
            Assert.StartsWith($"round {round} of the ledger was changed", message, StringComparison.Ordinal);
            content[place] ^= 1;
            if (isEnd) round++;
        }
    }

    [Fact]
    public void A_round_that_is_missing_or_claims_too_little_is_found()
    {
        Write(rounds: 3);
        string[] lines = File.ReadAllLines(path);
        File.WriteAllText(path, $"{lines[0]}\n{lines[2]}\n");
        Assert.Contains("round 2", Assert.Throws<InvalidDataException>(() => RoundLedger.Verify(path, out _)).Message);

        File.Delete(path);
        var privacy = new ClientPrivacy(1, 1e-5);
        using (var ledger = new RoundLedger(path))
        {
            ledger.Add(Entry(1, privacy));
            LedgerEntry second = Entry(2, privacy);
            ledger.Add(second with { Privacy = second.Privacy! with { Epsilon = 0.5 } });
        }

        string message = Assert.Throws<InvalidDataException>(() => RoundLedger.Verify(path, out _)).Message;
        Assert.StartsWith("round 2 claims an epsilon of 0.5, and the sampling and noise", message, StringComparison.Ordinal);
    }

    [Fact]
    public void A_ledger_goes_on_after_a_crash_in_the_middle_of_a_line()
    {
        string head = Write(rounds: 2);
        File.AppendAllText(path, "{\"round\":3,\"mem");
        using (var ledger = new RoundLedger(path))
        {
            Assert.Equal((head, 2), (ledger.Head, ledger.Rounds));
            Assert.Throws<ArgumentException>(() => ledger.Add(Entry(4, null)));
            ledger.Add(Entry(3, null));
        }

        Assert.Equal(3, RoundLedger.Verify(path, out _).Count);
    }

    private string Write(int rounds)
    {
        var privacy = new ClientPrivacy(1, 1e-5);
        using var ledger = new RoundLedger(path);
        for (int round = 1; round <= rounds; round++) ledger.Add(Entry(round, privacy));
        return ledger.Head;
    }

    private static LedgerEntry Entry(int round, ClientPrivacy? privacy)
    {
        privacy?.Draw(10, 0.2);
        return new LedgerEntry(round, ["3", "7"], 1, ["7"], true, false, privacy?.Round, new string('a', 64));
    }
}
