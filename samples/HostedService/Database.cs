using System.Data.Common;
using System.Runtime.CompilerServices;
using Microsoft.Data.Sqlite;
using Npgsql;

namespace HostedService;

/// <summary>The rentals and the versions of the model, in SQLite or PostgreSQL.</summary>
internal sealed class Database(Settings settings, IConfiguration configuration) : IDisposable
{
    private readonly DbDataSource source = configuration.GetConnectionString("Postgres") is { } postgres
        ? NpgsqlDataSource.Create(postgres)
        : OpenSqlite(settings.State);

    public async Task CreateTablesAsync()
    {
        string id = source is NpgsqlDataSource ? "BIGSERIAL PRIMARY KEY" : "INTEGER PRIMARY KEY";
        await using DbCommand create = source.CreateCommand($"""
            CREATE TABLE IF NOT EXISTS rentals (
                id {id}, area FLOAT NOT NULL, floor INTEGER NOT NULL, district TEXT NOT NULL, rent FLOAT NOT NULL);
            CREATE TABLE IF NOT EXISTS models (id {id}, last_rental BIGINT NOT NULL, content BYTEA NOT NULL)
            """);
        await create.ExecuteNonQueryAsync();
    }

    public async Task AddRentalsAsync(IEnumerable<Rental> rentals, CancellationToken token)
    {
        await using DbConnection connection = await source.OpenConnectionAsync(token);
        await using DbTransaction transaction = await connection.BeginTransactionAsync(token);
        foreach (Rental rental in rentals)
        {
            await using DbCommand insert = CreateCommand(
                connection, "INSERT INTO rentals (area, floor, district, rent) VALUES (@p0, @p1, @p2, @p3)",
                rental.Area, rental.Floor, rental.District, rental.Rent);
            await insert.ExecuteNonQueryAsync(token);
        }

        await transaction.CommitAsync(token);
    }

    public async Task<long> FindLastRentalAsync(CancellationToken token)
    {
        await using DbCommand query = source.CreateCommand("SELECT COALESCE(MAX(id), 0) FROM rentals");
        return (long)(await query.ExecuteScalarAsync(token))!;
    }

    /// <summary>Reads the rentals in a fixed order, because Skein resumes an interrupted job only on the same rows.</summary>
    public async IAsyncEnumerable<Rental> ReadRentalsAsync(long lastRental, [EnumeratorCancellation] CancellationToken token = default)
    {
        await using DbConnection connection = await source.OpenConnectionAsync(token);
        await using DbCommand query =
            CreateCommand(connection, "SELECT area, floor, district, rent FROM rentals WHERE id <= @p0 ORDER BY id", lastRental);
        await using DbDataReader rows = await query.ExecuteReaderAsync(token);
        while (await rows.ReadAsync(token)) yield return new(rows.GetDouble(0), rows.GetInt32(1), rows.GetString(2), rows.GetDouble(3));
    }

    public async Task AddModelAsync(long lastRental, byte[] content)
    {
        await using DbConnection connection = await source.OpenConnectionAsync();
        await using DbCommand insert =
            CreateCommand(connection, "INSERT INTO models (last_rental, content) VALUES (@p0, @p1)", lastRental, content);
        await insert.ExecuteNonQueryAsync();
    }

    /// <summary>Reads up to three versions that follow a given one, the latest first.</summary>
    public async IAsyncEnumerable<StoredModel> ReadModelsAsync(long afterId, [EnumeratorCancellation] CancellationToken token = default)
    {
        await using DbConnection connection = await source.OpenConnectionAsync(token);
        await using DbCommand query =
            CreateCommand(connection, "SELECT id, last_rental, content FROM models WHERE id > @p0 ORDER BY id DESC LIMIT 3", afterId);
        await using DbDataReader rows = await query.ExecuteReaderAsync(token);
        while (await rows.ReadAsync(token))
        {
            long id = rows.GetInt64(0);
            long lastRental = rows.GetInt64(1);
            await using Stream content = rows.GetStream(2);
            yield return new(id, lastRental, content);
        }
    }

    public void Dispose() => source.Dispose();

    private static DbDataSource OpenSqlite(string folder)
    {
        Directory.CreateDirectory(folder);
        var connection = new SqliteConnectionStringBuilder { DataSource = Path.Combine(folder, "rentals.db") };
        return SqliteFactory.Instance.CreateDataSource(connection.ConnectionString);
    }

    private static DbCommand CreateCommand(DbConnection connection, string sql, params object[] values)
    {
        DbCommand command = connection.CreateCommand();
        command.CommandText = sql;
        foreach ((int index, object value) in values.Index())
        {
            DbParameter parameter = command.CreateParameter();
            parameter.ParameterName = $"@p{index}";
            parameter.Value = value;
            command.Parameters.Add(parameter);
        }

        return command;
    }
}
