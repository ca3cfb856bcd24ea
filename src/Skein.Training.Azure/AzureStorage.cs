using System.Text.RegularExpressions;
using Azure.Core;
using Azure.Identity;
using Azure.Storage.Blobs;
using Microsoft.Extensions.Logging.Abstractions;
using Skein.Collectives.Rendezvous;

namespace Skein.Training.Checkpointing;

/// <summary>
/// Opens checkpoint storage in Azure Blob Storage or Azure Data Lake Storage. Throttled, failed and stalled requests are retried until a
/// time limit, and interrupted downloads resume. Every failure of the storage is an <see cref="IOException"/>. Thread-safe.
/// </summary>
public static partial class AzureStorage
{
    internal const string ConnectionVariable = "AZURE_STORAGE_CONNECTION_STRING", AccountVariable = "AZURE_STORAGE_ACCOUNT";

    // Shared, because it remembers which of its sources works.
    private static readonly Lazy<TokenCredential> DefaultCredential =
        new(static () => new DefaultAzureCredential(new DefaultAzureCredentialOptions { Diagnostics = { IsTelemetryEnabled = false } }));

    /// <summary>
    /// Opens <c>az://CONTAINER/PREFIX</c> or <c>abfss://CONTAINER@ACCOUNT.dfs.core.windows.net/PATH</c>. The account and credentials come
    /// from <c>AZURE_STORAGE_CONNECTION_STRING</c>. Without it, Azure's default credentials sign in to the account in the URL or in
    /// <c>AZURE_STORAGE_ACCOUNT</c>. Outages are logged to standard error.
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
        (BlobContainerClient client, string url, string prefix) = Locate(
            address, Environment.GetEnvironmentVariable(ConnectionVariable), Environment.GetEnvironmentVariable(AccountVariable),
            DefaultCredential, ClientOptions());
        return new AzureContainer(client, url, prefix, new(timeout), LauncherEnvironment.CreateLogger());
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

    // No message quotes the address or a variable before it is known to be valid, since it may contain a key.
    internal static (BlobContainerClient Client, string Url, string Prefix) Locate(
        string address, string? connection, string? account, Lazy<TokenCredential> credential, BlobClientOptions options)
    {
        if (Address().Match(address) is not { Success: true, Groups: var parts })
        {
            throw new ArgumentException(
                "an Azure address must have the form az://CONTAINER/PREFIX or abfss://CONTAINER@ACCOUNT.dfs.core.windows.net/PATH; "
                + $"keys and signatures belong in {ConnectionVariable}");
        }

        (string url, string container, string prefix) = (parts["url"].Value, parts["container"].Value, parts["prefix"].Value);
        string? named = parts["account"].Success ? parts["account"].Value : null;
        if (string.IsNullOrEmpty(connection))
        {
            account = named ?? account ?? "";
            // Data Lake accounts serve the Blob API too.
            return AccountName().IsMatch(account)
                ? (new(new Uri($"https://{account}.blob.core.windows.net/{container}"), credential.Value, options), url, prefix)
                : throw new ArgumentException(
                    $"{url} needs a storage account: set {ConnectionVariable}, or set {AccountVariable} to the account's name "
                    + "(3 to 24 letters and digits) to use Azure's default credentials");
        }

        BlobContainerClient client = Connect(connection, container, options);
        return named is null || named.Equals(client.AccountName, StringComparison.OrdinalIgnoreCase)
            ? (client, url, prefix)
            : throw new ArgumentException(
                $"{url} is in the account '{named}', but {ConnectionVariable} is for '{client.AccountName}': correct either, or unset the "
                + "variable to use Azure's default credentials");
    }

    private static BlobContainerClient Connect(string connection, string container, BlobClientOptions options)
    {
        try
        {
            return new(connection, container, options);
        }
        catch (Exception error) when (error is FormatException or ArgumentException or InvalidOperationException)
        {
            throw new ArgumentException($"{ConnectionVariable} is not a valid connection string: copy it from the storage account again");
        }
    }

    // Only Azure's own domain, since the host receives the user's token.
    [GeneratedRegex(
        @"^(?<url>az://(?<container>[$a-z0-9-]+)|abfss://(?<container>[$a-z0-9-]+)@(?<account>[a-z0-9]{3,24})\.dfs\.core\.windows\.net)"
        + "(/(?<prefix>[^?]*))?$",
        RegexOptions.IgnoreCase)]
    private static partial Regex Address();

    [GeneratedRegex(@"^[A-Za-z0-9]{3,24}\z")]
    private static partial Regex AccountName();
}
