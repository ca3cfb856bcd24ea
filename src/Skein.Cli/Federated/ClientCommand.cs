using System.CommandLine;
using System.Security.Cryptography;
using System.Text;
using System.Text.Json;
using Skein.Cli.LibTorch;
using Skein.Cli.Train;
using Skein.Collectives.Files;
using Skein.Collectives.Rendezvous;
using Skein.Federated;
using Skein.Training;
using Skein.Workloads;

namespace Skein.Cli.Federated;

/// <summary><c>skein federated client</c>: a device, with data of its own or, for experiments, a part of a built-in workload's.</summary>
internal static class ClientCommand
{
    private static readonly Option<string> Server = new("--server")
    {
        HelpName = "URL",
        Description = "Coordinator address, as https://HOST:PORT",
        Required = true,
    };

    private static readonly Option<string> TokenFile = new("--token-file")
    {
        HelpName = "FILE",
        Description = "Path to the coordinator's enrolment.token; needed only until the device has enrolled",
        Required = true,
    };

    private static readonly Option<string?> Certificate = NewOption.Text(
        "--server-certificate", "FILE",
        "Accept only this coordinator certificate (server.crt) [default: any certificate that the system trusts]");
    private static readonly Option<string> Part = NewOption.WithDefault(
        "--partition", "I/N", "Act as client I of N (I starts at 0) and train on that partition of the workload's data", "0/1");
    private static readonly Option<string> Kind = NewOption.WithDefault(
        "--partition-kind", "P",
        "How the workload's data is partitioned; accepts the values of --partition in skein federated simulate", "iid");
    private static readonly Option<string?> Folder = NewOption.Text(
        "--data", "DIR", "Directory of local data to use instead of the workload's: train.csv and, for evaluation, test.csv");
    private static readonly Option<string?> Members = NewOption.Text(
        "--members", "FILE",
        "Trusted peers for secure aggregation: a file with the line from each device's 'member' file [default: the peers that the "
        + "coordinator announces]");
    private static readonly Option<string?> State = NewOption.Text(
        "--state", "DIR", "Directory for the device's token and any undelivered update [default: in the user's cache]");
    private static readonly Option<string?> Name = NewOption.Text(
        "--name", "NAME", "Name of this device in the coordinator's log, device list and results [default: the machine's name]");

    public static Command Create()
    {
        var command = new Command("client", "Join a federated run as a device and train until the last round")
        {
            Server, TokenFile, Certificate, ClientData.WorkloadName, TrainSyntax.Model, Folder, Part, Kind, Members, State, Name,
        };
        foreach (Option option in PrivacyPolicySyntax.Options) command.Add(option);
        command.SetAction(Read, static (asked, _) => RunAsync(asked));
        return command;
    }

    private static Asked Read(ParseResult parsed)
    {
        (Workload workload, string model) = TrainSyntax.ReadModel(
            parsed.GetRequiredValue(ClientData.WorkloadName), parsed.GetValue(TrainSyntax.Model));
        string address = parsed.GetRequiredValue(Server), part = parsed.GetRequiredValue(Part);
        string tokenFile = parsed.GetRequiredValue(TokenFile);
        string? certificate = parsed.GetValue(Certificate);
        if (!Uri.TryCreate(address, UriKind.Absolute, out Uri? server) || server.Scheme != Uri.UriSchemeHttps)
        {
            throw new UsageException($"{Server.Name} is '{address}': expected https://HOST:PORT");
        }

        // Who counts from 1 gets each part once too.
        if (part.Split('/') is not [var first, var second] || !int.TryParse(first, out int client) || !int.TryParse(second, out int clients)
            || clients < 1 || client < 0 || client > clients)
        {
            throw new UsageException($"{Part.Name} is '{part}': expected I/N, for example 0/10 for the first of ten clients");
        }

        string? folder = parsed.GetValue(Folder);
        if (folder is not null && Array.Find((Option[])[Part, Kind], parsed.IsWritten) is { } useless)
        {
            throw new UsageException($"{useless.Name} partitions the workload's data and cannot be used with {Folder.Name}");
        }

        ClientData.Check(workload, parsed.GetRequiredValue(Kind));
        var data = new ClientData(
            workload, clients, parsed.GetRequiredValue(Kind),
            Usage.AtLeast(CommonOptions.Seed.Name, parsed.GetValue(CommonOptions.Seed), 0));
        bool isVerbose = parsed.GetValue(CommonOptions.Verbose);
        var options = new FederatedClientOptions
        {
            Server = server,
            Name = parsed.GetValue(Name),
            TokenFile = tokenFile,
            ServerCertificate = certificate,
            StateDirectory = parsed.GetValue(State) ?? UsualState(certificate ?? tokenFile, address, folder ?? part),
            Client = folder is null ? client % clients : null,
            Members = parsed.GetValue(Members),
            Policy = PrivacyPolicySyntax.Read(parsed),
            Patience = LauncherEnvironment.ReadTimeout() ?? TimeSpan.FromDays(1),
            Logger = LauncherEnvironment.CreateLogger(name =>
                Environment.GetEnvironmentVariable(name) ?? (isVerbose && name == "SKEIN_LOG_LEVEL" ? "information" : null)),
        };
        return new Asked(data, folder, model, options, parsed.GetValue(CommonOptions.Json));
    }

    private static async Task<int> RunAsync(Asked asked)
    {
        using var interruption = new Interruption();
        Workload workload = asked.Data.Workload;
        await LibTorchFetch.EnsureLoadedAsync();
        using DeviceData data = await LoadAsync(asked, interruption.Token);
        using var client = new FederatedClient(
            workload.CreateModel(asked.Model, asked.Data.Seed), workload.Loss, data.Train, asked.Options,
            asked.Folder is null ? data.Samples : null)
        {
            TestData = data.Test,
            TestSamples = data.TestSamples,
        };
        int rounds = await client.RunAsync(interruption.Token);
        string checksum = ParameterChecksum.Of(client.Model);
        var result = new { client.Client, Samples = data.Samples.Count, Rounds = rounds, ParameterChecksum = checksum, client.Epsilon };
        Console.WriteLine(asked.Json
            ? JsonSerializer.Serialize(result, TrainSummary.Json)
            : $"client {client.Client} took part in {rounds} rounds with {data.Samples.Count} samples; "
                + $"the final model is {checksum[..12]}");
        return 0;
    }

    private static async Task<DeviceData> LoadAsync(Asked asked, CancellationToken cancellationToken)
    {
        Workload workload = asked.Data.Workload;
        if (asked.Folder is { } folder) return DeviceData.Read(folder, workload, asked.Model);
        await ExternalFiles.FetchAsync(workload, cancellationToken);
        return DeviceData.PartOf(await workload.LoadDataAsync(cancellationToken), asked.Data, asked.Options.Client!.Value);
    }

    // The same device for the same coordinator, and another one for each part of the data.
    private static string UsualState(string identity, string server, string part)
    {
        string text = $"{server} {part} {(File.Exists(identity) ? File.ReadAllText(identity) : "")}";
        return UserCache.PathOf("federated", Convert.ToHexStringLower(SHA256.HashData(Encoding.UTF8.GetBytes(text)))[..16]);
    }

    private sealed record Asked(ClientData Data, string? Folder, string Model, FederatedClientOptions Options, bool Json);
}
