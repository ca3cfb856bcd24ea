using System.Collections.Concurrent;
using Azure.Core;
using Azure.Identity;
using Azure.Storage.Blobs;
using Microsoft.Extensions.Logging.Abstractions;
using Skein.Collectives.Rendezvous;
using Skein.Training.Azure;

namespace Skein.Training.Checkpointing;

/// <summary>
/// Opens checkpoint storage in Azure Blob Storage or Azure Data Lake Storage. Throttled, failed and stalled requests are retried until a
/// time limit, and interrupted downloads resume. Every failure of the storage is an <see cref="IOException"/>. Thread-safe.
/// </summary>
/// <remarks>
/// <para>
/// Besides <c>az://</c>, <c>abfss://</c> and <c>https://</c>, it accepts <c>wasbs://CONTAINER@ACCOUNT.blob.core.windows.net/PATH</c>, and
/// <c>abfs://</c> and <c>wasb://</c> with TLS. Hosts may end in <c>core.usgovcloudapi.net</c> or <c>core.chinacloudapi.cn</c>. A Fabric
/// workspace's private link has the host <c>ID.zXY.dfs.fabric.microsoft.com</c>, where ID is its GUID without hyphens, and XY the first two
/// characters. <c>ACCOUNT-secondary</c> reads the secondary region with the credentials of ACCOUNT, unless a custom endpoint replaces it.
/// All forms use the Blob endpoint, which a private network must therefore reach. A URL cannot carry a key or signature.
/// </para>
/// <para>
/// The first setting that applies decides the credentials. A variable that ends in <c>_ACCOUNT_CONTAINER</c>, with <c>_</c> for hyphens,
/// applies to that container, and one that ends in <c>_ACCOUNT</c> to that account. <c>AZURE_STORAGE_CONNECTION_STRING</c> applies to its
/// own account, which is also that of <c>az://</c>. <c>AZURE_STORAGE_KEY</c> (or <c>AZURE_STORAGE_ACCOUNT_KEY</c>) and then
/// <c>AZURE_STORAGE_SAS_TOKEN</c> apply to <c>AZURE_STORAGE_ACCOUNT</c> (or <c>AZURE_STORAGE_ACCOUNT_NAME</c>), or to any account if that
/// is unset. Other accounts use <c>DefaultAzureCredential</c>. If nobody is signed in or the identity is refused, a container with public
/// access at the container level is read anonymously.
/// </para>
/// <para>
/// OneLake takes an identity or a signature. The signature is in <c>AZURE_STORAGE_SAS_TOKEN_ONELAKE_WORKSPACE</c>, with <c>_</c> for spaces
/// and punctuation, or in <c>AZURE_STORAGE_SAS_TOKEN_ONELAKE</c>. <c>AZURE_STORAGE_SAS_TOKEN</c> applies to it only if the default account
/// is <c>onelake</c>. Any signature must allow listing.
/// </para>
/// <para>
/// Credentials go only to Azure's domains, or to the endpoint in a connection string or in <c>AZURE_STORAGE_SERVICE_ENDPOINT</c>, which
/// applies to the default account. An identity signs in to the endpoint's cloud, unless <c>AZURE_AUTHORITY_HOST</c> is set. With this
/// package, a program's jobs accept Azure URLs, as does <c>Table.Open</c> after <c>S3Data.Register()</c>.
/// </para>
/// </remarks>
public static class AzureStorage
{
    // Shared for each cloud, because a credential remembers which of its sources works.
    private static readonly ConcurrentDictionary<string, TokenCredential> Identities = [];

    /// <summary>
    /// Opens <c>az://CONTAINER/PREFIX</c>, or an <c>abfss://</c>, <c>wasbs://</c> or <c>https://</c> URL of Azure Storage or OneLake. The
    /// account comes from the URL, <c>AZURE_STORAGE_CONNECTION_STRING</c> or <c>AZURE_STORAGE_ACCOUNT</c>. Without a connection string,
    /// <c>AZURE_STORAGE_KEY</c> or <c>AZURE_STORAGE_SAS_TOKEN</c> for that account, Azure's default credentials sign in; a public
    /// container can be read without them. Outages are logged to standard error.
    /// </summary>
    /// <param name="address">The URL of a prefix in an existing container.</param>
    /// <param name="timeout">
    /// How long a failing request is retried; above 0. An attempt that transfers nothing for a third of this time is abandoned.
    /// </param>
    /// <exception cref="ArgumentException">The address or a variable is invalid, or no account is configured.</exception>
    public static CheckpointStorage Open(string address, TimeSpan timeout)
    {
        ArgumentNullException.ThrowIfNull(address);
        ArgumentOutOfRangeException.ThrowIfLessThanOrEqual(timeout, TimeSpan.Zero);
        var parts = AzureAddress.Parse(address);
        AzureClients clients = new AzureSettings(Environment.GetEnvironmentVariable, GetIdentity, ClientOptions()).Connect(parts);
        return new AzureContainer(clients.Client, parts.Url, parts.Prefix, new(timeout), LauncherEnvironment.CreateLogger())
        {
            Anonymous = clients.Anonymous,
        };
    }

    /// <summary>Creates storage from a client that the caller has configured. Requests are retried for up to 5 minutes.</summary>
    /// <param name="container">The client of an existing container.</param>
    /// <param name="prefix">The prefix of the blobs' names, like the path of a folder; empty for the root of the container.</param>
    public static CheckpointStorage FromClient(BlobContainerClient container, string prefix = "")
    {
        ArgumentNullException.ThrowIfNull(container);
        ArgumentNullException.ThrowIfNull(prefix);
        return new AzureContainer(container, $"az://{container.Name}", prefix, new(TimeSpan.FromMinutes(5)), NullLogger.Instance);
    }

    // Emulators refuse the SDK's newest service version. BucketRetry does the retries and detects stalls.
    internal static BlobClientOptions ClientOptions() => new(BlobClientOptions.ServiceVersion.V2021_12_02)
    {
        Retry = { MaxRetries = 0, NetworkTimeout = Timeout.InfiniteTimeSpan },
        Diagnostics = { IsTelemetryEnabled = false, IsDistributedTracingEnabled = false },
    };

    private static TokenCredential GetIdentity(Uri? authority) => Identities.GetOrAdd(authority?.Host ?? "", _ =>
    {
        var options = new DefaultAzureCredentialOptions { Diagnostics = { IsTelemetryEnabled = false } };
        if (authority is not null) options.AuthorityHost = authority;
        return new DefaultAzureCredential(options);
    });
}
