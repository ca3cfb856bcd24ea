using System.Text.Json;

namespace Skein.Hosting.Observability;

/// <summary>The ways in which a run's ranks share their work, from which advice that suits the run follows.</summary>
/// <param name="configuration">The content of its <c>config.json</c>; a program's run has fewer fields.</param>
internal sealed class RunMethods(JsonElement configuration)
{
    private const string Exact = "--strategy ddp";

    /// <summary>The strategy's name, as after <c>--strategy</c>.</summary>
    public string Strategy => configuration.Text("strategy") ?? "ddp";

    /// <summary>Whether the ranks have taken unequal shares of the batch, according to their speed.</summary>
    public bool IsBalanced { get; private init; }

    /// <summary>The value of <c>--compression</c>; null without compression.</summary>
    public string? Compression => (configuration.Text("compression") ?? Servers.Text("compression")) is { } rules and not "none"
        ? rules
        : null;

    private bool HasLossyChoice { get; init; }

    private JsonElement Servers => configuration.Object("servers");

    /// <summary>Reads a run's configuration, and what it has chosen by timing.</summary>
    public static RunMethods Read(string directory)
    {
        IEnumerable<JsonElement> lines = RunReader.ReadLog(directory, RunFiles.Choices, static line => JsonElement.Parse(line));
        ILookup<string?, string?> choices = lines.Where(static line => line.ValueKind == JsonValueKind.Object)
            .ToLookup(static line => line.Text("name"), static line => line.Text("value"));
        return new(RunReader.ReadObject(directory, RunFiles.Configuration))
        {
            IsBalanced = choices.Contains("batch_shares"),
            // A method is recorded as its compression, its local steps and its bucket size.
            HasLossyChoice = choices["strategy"].Any(static method => method?.Split(' ') is not ["none", "1", ..]),
        };
    }

    /// <summary>Advises how to rule out the settings by which the run's updates differ from one process's; null if it has none.</summary>
    public string? AdviseOnLossyMethods()
    {
        (string Cause, string Remedy)[] suspects = [.. ListLossyMethods()];
        if (suspects.Length == 0) return null;
        string causes = string.Join(" or ", suspects.Select(static suspect => suspect.Cause));
        string remedies = string.Join(", or ", suspects.Select(static suspect => suspect.Remedy));
        return $"rule out {causes}: {remedies}";
    }

    private IEnumerable<(string Cause, string Remedy)> ListLossyMethods()
    {
        bool hasPeers = configuration.Number("world_size") is not 1;
        if (hasPeers && Servers.Text("consistency") is { } consistency and not ("bsp" or "ssp:0"))
        {
            yield return ($"gradient staleness under --consistency {consistency}", "use fewer workers or --consistency bsp");
        }

        JsonElement local = configuration.Object("local_sgd");
        if (hasPeers && local.Number("local_steps") is > 1 and var steps)
        {
            yield return ($"the workers' drift during {steps} local steps", "lower --local-steps");
        }

        if (local.Number("outer_momentum") > 0 || local.Number("outer_learning_rate") > 1)
        {
            yield return ("the outer optimizer", "lower --outer-learning-rate");
        }

        if (hasPeers && Strategy == "gossip") yield return ("the workers' drift under gossip", $"use a denser --topology or {Exact}");
        if (Compression is not null) yield return ($"--compression {Compression}", "remove it");
        if (HasLossyChoice) yield return ("the compression or local steps that --strategy auto chose", $"use {Exact}");
    }
}
