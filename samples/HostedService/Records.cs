using Skein.Jobs;

namespace HostedService;

/// <summary>A request for a prediction.</summary>
internal sealed record Flat(double Area, int Floor, string District);

/// <summary>A row to train on.</summary>
internal sealed record Rental(double Area, int Floor, string District, double Rent);

/// <summary>A version of the model, which was trained on the rentals up to the id <paramref name="LastRental"/>.</summary>
internal sealed record StoredModel(long Id, long LastRental, Stream Content);

/// <summary>The settings that the top of Program.cs describes.</summary>
internal sealed record Settings
{
    public string State { get; init; } = "state";

    public TimeSpan Interval { get; init; } = TimeSpan.FromSeconds(10);

    public JobSpec Job { get; init; } = new() { Model = "trees" };
}
