using System.Text.RegularExpressions;
using Skein.Training.Checkpointing.Buckets;

namespace Skein.Training.Azure;

/// <summary>The parts of an Azure Storage or OneLake URL.</summary>
/// <remarks>Only the path of an <c>https://</c> URL is percent-decoded, and messages show such a URL as <c>wasbs://</c>.</remarks>
/// <param name="Url">The URL of the container.</param>
/// <param name="Container">The container, or OneLake's workspace.</param>
/// <param name="Prefix">The path inside it.</param>
/// <param name="Account">The account in lower case, which is <c>onelake</c> at all of OneLake's hosts; null if the URL names none.</param>
/// <param name="Endpoint">The Blob endpoint of the URL's host, which Data Lake and OneLake have too.</param>
internal sealed partial record AzureAddress(string Url, string Container, string Prefix, string? Account, Uri? Endpoint)
{
    public const string OneLake = "onelake";

    public bool IsOneLake => Endpoint?.Host.EndsWith(".fabric.microsoft.com", StringComparison.Ordinal) == true;

    /// <exception cref="ArgumentException">The address is invalid. The message does not quote it, since it may contain a key.</exception>
    public static AzureAddress Parse(string address)
    {
        if (Form().Match(BucketService.Normalize(address)) is not { Success: true, Groups: var parts })
        {
            throw new ArgumentException(
                "an Azure address must have the form az://CONTAINER/PREFIX, abfss://CONTAINER@HOST/PATH or https://HOST/CONTAINER/PATH, "
                + "with a HOST of Azure such as ACCOUNT.dfs.core.windows.net or onelake.dfs.fabric.microsoft.com; keys and signatures "
                + $"belong in {AzureSettings.KeyVariable} and {AzureSettings.SignatureVariable}");
        }

        string? account = parts["account"].Success ? parts["account"].Value.ToLowerInvariant() : null;
        Uri? endpoint = parts["host"].Success ? new($"https://{parts["host"].Value}.blob.{parts["domain"].Value}") : null;
        string container = Uri.UnescapeDataString(parts["container"].Value);
        return new(parts["url"].Value, container, parts["prefix"].Value, parts["fabric"].Success ? OneLake : account, endpoint);
    }

    /// <summary>Returns whether the URL names the read-only secondary of a primary endpoint.</summary>
    public bool IsSecondaryOf(Uri primary) => Endpoint?.Host == primary.Host.Insert(Math.Max(0, primary.Host.IndexOf('.')), "-secondary");

    // Only Azure's own domains, since the host receives the user's credentials.
    [GeneratedRegex(
        """
        ^(?<url>(az|abfss?|wasbs?)://(
            (?<container>[$a-z0-9-]+)(@(
                (?<host>(?<account>[a-z0-9]{3,24})(-secondary)?)
                    \.(dfs|blob)\.(?<domain>core\.(windows\.net|usgovcloudapi\.net|chinacloudapi\.cn))
                | (?<host>(?<account>[a-z0-9]{3,24})(-secondary)?\.z[0-9]{1,2})\.(dfs|blob)\.(?<domain>storage\.azure\.net)))?
            | (?<container>\w[\w%.\x20-]*)@(?<host>([a-z0-9]{1,40}-)?onelake|[0-9a-f]{32}\.z[0-9a-f]{2})
                \.(dfs|blob)\.(?<domain>(?<fabric>fabric)\.microsoft\.com)))
        (/(?<prefix>[^?]*))?\z
        """,
        RegexOptions.IgnoreCase | RegexOptions.IgnorePatternWhitespace)]
    private static partial Regex Form();
}
