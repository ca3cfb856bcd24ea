using System.Globalization;

namespace Skein.Federated.Server.Storage;

/// <summary>
/// The list of the silos, as one document in the state that they share. Orleans' own table for databases wants a schema that somebody has
/// to install there first.
/// </summary>
internal sealed class StoredMembership(CoordinatorStore store) : IMembershipTable
{
    private const string Name = "membership";

    public async Task InitializeMembershipTable(bool tryInitTableVersion) =>
        await store.ReplaceAsync(Name, ToJson(new Document(0, [])), version: null).ConfigureAwait(false);

    public Task DeleteMembershipTableEntries(string clusterId) => store.DeleteAsync(Name);

    public Task CleanupDefunctSiloEntries(DateTimeOffset beforeDate) => ChangeAsync(document => document with
    {
        Silos = [.. document.Silos.Where(silo => silo.Status != SiloStatus.Dead || silo.IAmAliveTime >= beforeDate.UtcDateTime)],
    });

    public async Task<MembershipTableData> ReadRow(SiloAddress key)
    {
        MembershipTableData all = await ReadAll().ConfigureAwait(false);
        return new MembershipTableData([.. all.Members.Where(member => member.Item1.SiloAddress.Equals(key))], all.Version);
    }

    public async Task<MembershipTableData> ReadAll()
    {
        (Document document, _) = await ReadAsync().ConfigureAwait(false);
        string tag = TagOf(document);
        return new MembershipTableData(
            [.. document.Silos.Select(silo => Tuple.Create(silo.ToEntry(), tag))], new TableVersion(document.Version, tag));
    }

    public Task<bool> InsertRow(MembershipEntry entry, TableVersion tableVersion) => ReplaceAsync(entry, tableVersion, isThere: false);

    public Task<bool> UpdateRow(MembershipEntry entry, string etag, TableVersion tableVersion) =>
        ReplaceAsync(entry, tableVersion, isThere: true);

    public Task UpdateIAmAlive(MembershipEntry entry)
    {
        string address = entry.SiloAddress.ToParsableString();
        return ChangeAsync(document => document with
        {
            Silos = [.. document.Silos.Select(silo => silo.Address == address ? silo with { IAmAliveTime = entry.IAmAliveTime } : silo)],
        });
    }

    private Task<bool> ReplaceAsync(MembershipEntry entry, TableVersion next, bool isThere)
    {
        Silo silo = Silo.Of(entry);
        return ChangeAsync(document =>
        {
            Silo[] others = [.. document.Silos.Where(one => one.Address != silo.Address)];
            return TagOf(document) == next.VersionEtag && (others.Length < document.Silos.Length) == isThere
                ? new Document(next.Version, [.. others, silo])
                : null;
        });
    }

    /// <summary>Changes the document, again if another silo was faster; null for not at all.</summary>
    private async Task<bool> ChangeAsync(Func<Document, Document?> change)
    {
        while (true)
        {
            (Document document, long version) = await ReadAsync().ConfigureAwait(false);
            if (change(document) is not { } next) return false;
            if (await store.ReplaceAsync(Name, ToJson(next), version).ConfigureAwait(false) is not null) return true;
        }
    }

    private async Task<(Document Document, long Version)> ReadAsync()
    {
        (byte[] content, long version) = await store.ReadVersionAsync(Name).ConfigureAwait(false)
            ?? throw new OrleansException("the coordinator's state is missing its list of coordinator processes");
        return (JsonSerializer.Deserialize<Document>(content, CoordinatorStore.Json)!, version);
    }

    private static byte[] ToJson(Document document) => JsonSerializer.SerializeToUtf8Bytes(document, CoordinatorStore.Json);

    private static string TagOf(Document document) => document.Version.ToString(CultureInfo.InvariantCulture);

    private sealed record Document(int Version, Silo[] Silos);

    private sealed record Suspicion(string By, DateTime Since);

    private sealed record Silo(
        string Address, SiloStatus Status, int ProxyPort, string HostName, string SiloName, DateTime StartTime, DateTime IAmAliveTime,
        Suspicion[] Suspicions)
    {
        public static Silo Of(MembershipEntry entry) => new(
            entry.SiloAddress.ToParsableString(), entry.Status, entry.ProxyPort, entry.HostName, entry.SiloName, entry.StartTime,
            entry.IAmAliveTime,
            [.. (entry.SuspectTimes ?? []).Select(static one => new Suspicion(one.Item1.ToParsableString(), one.Item2))]);

        public MembershipEntry ToEntry() => new()
        {
            SiloAddress = SiloAddress.FromParsableString(Address),
            Status = Status,
            ProxyPort = ProxyPort,
            HostName = HostName,
            SiloName = SiloName,
            StartTime = StartTime,
            IAmAliveTime = IAmAliveTime,
            SuspectTimes = [.. Suspicions.Select(static one => Tuple.Create(SiloAddress.FromParsableString(one.By), one.Since))],
        };
    }
}
