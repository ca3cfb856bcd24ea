using System.Globalization;

namespace Skein.Cli.Tests;

internal enum Channel { Web, Phone, Broker }

/// <summary>A made-up insurance claim, which is a fraud if its amount is above 600.</summary>
internal sealed record Claim(Guid Id, decimal Amount, Channel Channel, DateOnly Filed, int? Age, string? Town, bool Fraud)
{
    public static Claim[] All { get; } = [.. Enumerable.Range(0, 160).Select(Create)];

    /// <summary>Writes the claims as a user's own program would.</summary>
    public static string WriteCsv(string folder) => TaskSamples.Lines(
        folder, "claims.csv", All.Select(static claim => claim.ToLine()).Prepend("Id,Amount,Channel,Filed,Age,Town,Fraud"));

    private string ToLine() => string.Create(
        CultureInfo.InvariantCulture, $"{Id},{Amount},{Channel},{Filed:yyyy-MM-dd},{Age},\"{Town}\",{(Fraud ? "true" : "false")}");

    private static Claim Create(int row)
    {
        decimal amount = (row * 379 % 1000) + 0.125m;
        string? town = (row % 4) switch { 0 => null, 1 => "Köln", 2 => "Washington, D.C.", _ => "Oslo" };
        return new(
            new Guid(row * 7919, 0, 0, new byte[8]), amount, (Channel)(row % 3), new DateOnly(2024, 1, 1).AddDays(row * 2),
            row % 7 == 0 ? null : 20 + (row % 25), town, amount > 600);
    }
}
