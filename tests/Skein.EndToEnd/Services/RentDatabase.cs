using System.Data.Common;
using Microsoft.Data.Sqlite;
using Npgsql;

namespace Skein.EndToEnd;

/// <summary>
/// The database of samples/HostedService, as another application sees it. Each batch of rentals is of a new and dearer district, so a
/// model's predictions tell which batches it was trained on.
/// </summary>
internal sealed class RentDatabase(string folder, string? postgres) : IDisposable
{
    public const int BatchRows = 100;
    public const double DistrictSurcharge = 400;

    private readonly Random random = new(1);
    private readonly DbDataSource source = postgres is null
        ? SqliteFactory.Instance.CreateDataSource($"Data Source={Path.Combine(folder, "state", "rentals.db")};Pooling=false")
        : NpgsqlDataSource.Create(postgres);

    public string? Postgres => postgres;

    /// <summary>The number of rentals that <see cref="AddBatchAsync"/> has added, which is also the id of the last one.</summary>
    public int Rows { get; private set; }

    /// <summary>Returns a typical flat in the district of a rental.</summary>
    public static Flat FlatNear(long rental) => new(75, 3, $"d{(rental - 1) / BatchRows}");

    /// <summary>The rule that generates the rents, apart from their noise.</summary>
    public static double RentOf(Flat flat) =>
        500 + (5 * flat.Area) + (10 * flat.Floor) + (DistrictSurcharge * int.Parse(flat.District[1..]));

    public async Task AddBatchAsync()
    {
        Flat typical = FlatNear(Rows + 1);
        IEnumerable<string> rows =
            from _ in Enumerable.Range(0, BatchRows)
            let flat = typical with { Area = random.Next(30, 120), Floor = random.Next(7) }
            select $"({flat.Area}, {flat.Floor}, '{flat.District}', {RentOf(flat) + random.Next(-30, 30)})";
        await using DbCommand insert =
            source.CreateCommand($"INSERT INTO rentals (area, floor, district, rent) VALUES {string.Join(", ", rows)}");
        Rows += await insert.ExecuteNonQueryAsync();
    }

    public async Task<long> CountRentalsAsync()
    {
        await using DbCommand query = source.CreateCommand("SELECT COUNT(*) FROM rentals");
        return (long)(await query.ExecuteScalarAsync())!;
    }

    public async Task AddVersionAsync(StoredVersion version)
    {
        string hex = Convert.ToHexString(version.Content);
        string content = postgres is null ? $"x'{hex}'" : $"decode('{hex}', 'hex')";
        await using DbCommand insert =
            source.CreateCommand($"INSERT INTO models (last_rental, content) VALUES ({version.LastRental}, {content})");
        await insert.ExecuteNonQueryAsync();
    }

    /// <summary>Returns the stored versions of the model, the oldest first.</summary>
    public async Task<List<StoredVersion>> ReadVersionsAsync()
    {
        await using DbCommand query = source.CreateCommand("SELECT last_rental, content FROM models ORDER BY id");
        await using DbDataReader rows = await query.ExecuteReaderAsync();
        List<StoredVersion> versions = [];
        while (await rows.ReadAsync()) versions.Add(new(rows.GetInt64(0), rows.GetFieldValue<byte[]>(1)));
        return versions;
    }

    public void Dispose() => source.Dispose();

    internal sealed record Flat(double Area, int Floor, string District);

    internal sealed record StoredVersion(long LastRental, byte[] Content);
}
