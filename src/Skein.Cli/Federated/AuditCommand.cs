using System.CommandLine;
using System.Text.Json;
using Skein.Cli.Train;
using Skein.Federated;
using Skein.Federated.Privacy;

namespace Skein.Cli.Federated;

/// <summary><c>skein federated audit</c>: checks the ledger of a run, with nothing but its files.</summary>
internal static class AuditCommand
{
    private static readonly Argument<string> Run = new("RUN_DIR") { Description = "Run directory to audit" };

    public static Command Create()
    {
        var command = new Command("audit", "Verify a run's privacy ledger and recompute its epsilon") { Run };
        command.SetAction(static parsed => Audit(parsed.GetRequiredValue(Run), parsed.GetValue(CommonOptions.Json)));
        return command;
    }

    private static int Audit(string directory, bool json)
    {
        string path = Path.Combine(directory, RoundLedger.FileName);
        if (!File.Exists(path))
        {
            throw new UsageException(
                $"{directory} has no {RoundLedger.FileName}: give the directory of a federated run, or the state of its server");
        }

        IReadOnlyList<LedgerEntry> entries = RoundLedger.Verify(path, out string head);
        string summary = Path.Combine(directory, "summary.json");
        bool hasResult = File.Exists(summary);
        if (hasResult) CheckSummary(summary, entries);
        else CommandLine.Report($"{summary} is not there, so the last round and model are not checked: audit the run directory at its end");
        RoundPrivacy? privacy = entries.Select(static entry => entry.Privacy).LastOrDefault(static spent => spent is not null);
        if (json)
        {
            string? model = entries is [.., var last] ? last.Model : null;
            var result = new { Rounds = entries.Count, privacy?.Epsilon, privacy?.Delta, Model = model, Head = head, hasResult };
            Console.WriteLine(JsonSerializer.Serialize(result, TrainSummary.Json));
            return 0;
        }

        string cost = privacy is null
            ? "without differential privacy"
            : $"epsilon {privacy.Epsilon:0.####} at delta {privacy.Delta}, as their sampling and noise give it";
        Console.WriteLine($"{entries.Count} rounds, none of them changed; {cost}");
        Console.WriteLine($"head {head}: who keeps it will see whether a round was taken away or all written anew");
        return 0;
    }

    // The chain cannot tell that its end is missing, and the run's result can.
    private static void CheckSummary(string path, IReadOnlyList<LedgerEntry> entries)
    {
        using JsonDocument summary = JsonDocument.Parse(File.ReadAllBytes(path));
        int rounds = summary.RootElement.GetProperty("rounds").GetInt32();
        if (entries.Count != rounds)
        {
            throw new InvalidDataException(
                $"the ledger has {entries.Count} rounds, and the run had {rounds}: round {entries.Count + 1} is missing");
        }

        string? model = summary.RootElement.GetProperty("parameter_checksum").GetString();
        if (entries[^1].Model == model) return;
        throw new InvalidDataException(
            $"the run's model is {model}, and after round {rounds} it was {entries[^1].Model}: one of them was changed");
    }
}
