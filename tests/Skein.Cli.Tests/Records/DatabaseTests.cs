using System.Data.Common;
using Microsoft.Data.Sqlite;
using Npgsql;
using Skein.EndToEnd;
using Skein.TestKit;

namespace Skein.Cli.Tests;

/// <summary>Training on a query gives the model of the same rows in a CSV file.</summary>
public sealed class DatabaseTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-database-").FullName;

    private static CancellationToken Token => TestContext.Current.CancellationToken;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    [Trait("Tier", "Full")]
    public async Task SQLite()
    {
        await using var connection = new SqliteConnection("Data Source=:memory:");
        // SQLite has no type for booleans.
        await CheckAsync(connection, "CASE fraud WHEN 1 THEN 'true' ELSE 'false' END");
    }

    [Fact]
    [Trait("Tier", "Full")]
    [Trait("Duration", "Long")]
    public async Task PostgreSQL()
    {
        await using PostgresServer? server = await PostgresServer.StartAsync();
        Assert.SkipWhen(server is null, "PostgreSQL is not installed (Debian: apt-get install postgresql)");
        string[] address = server.Address.Split('@');
        await using var connection =
            new NpgsqlConnection($"Host={address[1]};Username={address[0]};Password={server.Password};Database=postgres;Pooling=false");
        await CheckAsync(connection, "fraud");
    }

    private static DbCommand Command(DbConnection connection, string text, params object?[] values)
    {
        DbCommand command = connection.CreateCommand();
        command.CommandText = text;
        foreach ((int at, object? value) in values.Index())
        {
            DbParameter parameter = command.CreateParameter();
            (parameter.ParameterName, parameter.Value) = ($"p{at}", value ?? DBNull.Value);
            command.Parameters.Add(parameter);
        }

        return command;
    }

    private async Task CheckAsync(DbConnection connection, string fraud)
    {
        await connection.OpenAsync(Token);
        await ExecuteAsync(
            "CREATE TABLE claims (id uuid, amount numeric(9, 3), channel text, filed date, age int, town text, fraud boolean, scan bytea)");
        foreach (Claim one in Claim.All)
        {
            await ExecuteAsync(
                "INSERT INTO claims VALUES (@p0, @p1, @p2, @p3, @p4, @p5, @p6, @p7)",
                one.Id, one.Amount, $"{one.Channel}", one.Filed, one.Age, one.Town, one.Fraud, one.Id.ToByteArray());
        }

        var job = new JobSpec { Target = "fraud", MaxSteps = 20, RunDirectory = Path.Combine(folder, "run") };
        using TableModel expected = await new JobRunner().TrainAsync(Claim.WriteCsv(folder), job, Token);
        await using DbCommand query =
            Command(connection, $"SELECT id, amount, channel, filed, age, town, {fraud} AS fraud, scan FROM claims ORDER BY filed");
        await using (DbDataReader rows = await query.ExecuteReaderAsync(Token))
        {
            var error = await Assert.ThrowsAsync<UsageException>(() => new JobRunner().TrainAsync(rows, job, Token));
            MessageAssert.Names("'scan'…Ignore", error.Message);
        }

        await using (DbDataReader rows = await query.ExecuteReaderAsync(Token))
        {
            using TableModel model = await new JobRunner().TrainAsync(rows, job with { Ignore = ["scan"] }, Token);
            Assert.Equal(expected.Summary!.ParameterChecksum, model.Summary!.ParameterChecksum);
        }

        await using DbDataReader again = await query.ExecuteReaderAsync(Token);
        Assert.Equal(expected.PredictMany<Odds>(Claim.All), expected.PredictMany<Odds>(again));

        async Task ExecuteAsync(string text, params object?[] values)
        {
            await using DbCommand command = Command(connection, text, values);
            await command.ExecuteNonQueryAsync(Token);
        }
    }

    private sealed record Odds(double ProbabilityTrue);
}
