using System.Text;
using Skein.Core.Files;
using Skein.Federated.Ledger;

namespace Skein.Federated.Server.Storage;

/// <summary>
/// One training's view of a state that outlasts it. The first training has the plain names, and later ones add a suffix. All share the
/// certificate, the published model, the enrolment and the grains' storage.
/// </summary>
/// <param name="shared">The whole state; disposed along.</param>
/// <param name="run">The number of earlier trainings.</param>
internal sealed class RunStore(CoordinatorStore shared, int run) : CoordinatorStore
{
    /// <summary>A name and two prefixes that all trainings share.</summary>
    public const string PublicationName = "published", PublishedFiles = "vectors/published-", Enrolments = "enrolments/";

    private const string CountName = "earlier-runs";

    public int Run => run;

    public override string Folder => shared.Folder;

    public override bool OutlivesProcess => shared.OutlivesProcess;

    /// <summary>Returns the state's latest training.</summary>
    /// <exception cref="InvalidDataException">The count of trainings is damaged.</exception>
    public static async Task<RunStore> FindLatestAsync(CoordinatorStore shared)
    {
        if (await shared.ReadAsync(CountName).ConfigureAwait(false) is not { } count) return new(shared, 0);
        if (int.TryParse(count, out int latest) && latest > 0) return new(shared, latest);
        throw new InvalidDataException($"{CountName} of the coordinator's state ({shared.Folder}) is damaged: restore it");
    }

    /// <summary>Makes an empty training the latest, and returns it.</summary>
    public async Task<RunStore> BeginNextAsync()
    {
        // First, because a missing ledger is rebuilt from the stored rounds, whereas another training's would be continued.
        string ledger = Path.Combine(Folder, RoundLedger.FileName);
        if (File.Exists(ledger)) File.Move(ledger, $"{ledger}.run-{run + 1}", overwrite: true);
        await shared.WriteAsync(CountName, Encoding.ASCII.GetBytes($"{run + 1}")).ConfigureAwait(false);
        return new(shared, run + 1);
    }

    public override Task<byte[]?> ReadAsync(string name) => shared.ReadAsync(Qualify(name));

    public override Task WriteAsync(string name, ReadOnlyMemory<byte> content) => shared.WriteAsync(Qualify(name), content);

    public override Task<byte[]> AddAsync(string name, byte[] content) => shared.AddAsync(Qualify(name), content);

    public override Task DeleteAsync(string name) => shared.DeleteAsync(Qualify(name));

    public override Task<(byte[] Content, long Version)?> ReadVersionAsync(string name) => shared.ReadVersionAsync(Qualify(name));

    public override Task<long?> ReplaceAsync(string name, byte[] content, long? version) =>
        shared.ReplaceAsync(Qualify(name), content, version);

    public override void Configure(ISiloBuilder silo, SiloEndpoint endpoint) => shared.Configure(silo, endpoint);

    public override Task MonitorAsync(CancellationToken cancellationToken) => shared.MonitorAsync(cancellationToken);

    public override void Dispose() => shared.Dispose();

    private static bool IsShared(string name) => name is ServerCertificate.Name or StoredFormat.MarkerName or PublicationName
        || name.StartsWith(PublishedFiles, StringComparison.Ordinal) || name.StartsWith(Enrolments, StringComparison.Ordinal);

    private string Qualify(string name) => run == 0 || IsShared(name) ? name : $"{name}.run-{run + 1}";
}
