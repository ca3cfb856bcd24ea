using System.Text.Json;
using System.Text.Json.Serialization.Metadata;
using Skein.Collectives.Rendezvous;
using Skein.Core.Files;
using Skein.Federated.Devices.Client;
using Skein.Training.CustomLoops;

namespace Skein.Federated.Programs;

/// <summary>
/// The settings that <c>skein federated client</c> passes to its program, as JSON in an environment variable. They name the token's file,
/// and never hold the token.
/// </summary>
/// <param name="Options">The site's settings, with absolute paths.</param>
/// <param name="ReportFile">The file for the program's <see cref="SiteReport"/>. Without one, the program has not taken part.</param>
internal sealed record SiteLaunch(FederatedClientOptions Options, string ReportFile)
{
    private static readonly JsonSerializerOptions Json = new()
    {
        TypeInfoResolver = new DefaultJsonTypeInfoResolver().WithAddedModifier(OmitServices),
    };

    /// <summary>The command's copy of this assembly, for a program that does not reference it.</summary>
    public string AssemblyFile { get; } = typeof(SiteLaunch).Assembly.Location;

    /// <summary>Returns the command's settings; null if the command has not started this program.</summary>
    public static SiteLaunch? Read()
    {
        if (Environment.GetEnvironmentVariable(SiteLoader.Variable) is not { Length: > 0 } text) return null;
        SiteLaunch launch = JsonSerializer.Deserialize<SiteLaunch>(text, Json)!;
        return launch with { Options = launch.Options with { Logger = LauncherEnvironment.CreateLogger() } };
    }

    /// <summary>Returns the value of <see cref="SiteLoader.Variable"/>.</summary>
    public string Format() => JsonSerializer.Serialize(this, Json);

    public SiteReport? ReadReport() =>
        File.Exists(ReportFile) ? JsonSerializer.Deserialize<SiteReport>(File.ReadAllBytes(ReportFile)) : null;

    public void WriteReport(SiteReport report) => DurableFile.Write(ReportFile, file => JsonSerializer.Serialize(file, report));

    // A logger and a clock belong to their process.
    private static void OmitServices(JsonTypeInfo type)
    {
        if (type.Type != typeof(FederatedClientOptions)) return;
        foreach (JsonPropertyInfo service in type.Properties.Where(static property => property.PropertyType.IsAbstract).ToArray())
        {
            type.Properties.Remove(service);
        }
    }
}

/// <summary>How a program's part in a federation has ended. <see cref="SiteLoader.ReportFailure"/> writes a failure.</summary>
internal sealed record SiteReport
{
    /// <summary>The reason that it has failed; null if the model holds the final shared weights.</summary>
    public string? Error { get; init; }

    /// <summary>Whether the error came before the site had joined.</summary>
    public bool IsRefusal { get; init; }

    public int Client { get; init; }

    /// <summary>The weight of the site's last update.</summary>
    public int Samples { get; init; }

    /// <summary>The rounds that accepted this process's update.</summary>
    public int Rounds { get; init; }

    /// <summary>The checksum of the final shared weights, as in the coordinator's summary.</summary>
    public string Checksum { get; init; } = "";

    public PrivacyStatement? Statement { get; init; }

    public Spending? Spending { get; init; }
}
