using System.Buffers.Text;
using System.Text.RegularExpressions;
using Azure;
using Azure.Core;
using Azure.Identity;
using Azure.Storage;
using Azure.Storage.Blobs;

namespace Skein.Training.Azure;

/// <summary>Chooses the account and the credentials of an address from environment variables. No message quotes their values.</summary>
/// <param name="variables">Returns a variable, or null.</param>
/// <param name="identity">Returns the user's identity at a cloud's authority; for null, at the one that the SDK chooses.</param>
/// <param name="options">The options of the clients.</param>
internal sealed partial class AzureSettings(
    Func<string, string?> variables, Func<Uri?, TokenCredential> identity, BlobClientOptions options)
{
    public const string ConnectionVariable = "AZURE_STORAGE_CONNECTION_STRING";
    public const string KeyVariable = "AZURE_STORAGE_KEY", SignatureVariable = "AZURE_STORAGE_SAS_TOKEN";
    private const string AccountVariable = "AZURE_STORAGE_ACCOUNT", EndpointVariable = "AZURE_STORAGE_SERVICE_ENDPOINT";

    private string? DefaultAccount => (Read(AccountVariable) ?? Read("AZURE_STORAGE_ACCOUNT_NAME"))?.ToLowerInvariant();

    /// <exception cref="ArgumentException">A variable is invalid, or no account is configured.</exception>
    public AzureClients Connect(AzureAddress address)
    {
        if (address.IsOneLake) return new(ConnectToOneLake(address), Anonymous: null);
        BlobContainerClient? general = ParseConnection(ConnectionVariable, address);
        string account = address.Account ?? general?.AccountName?.ToLowerInvariant() ?? DefaultAccount ?? "";
        if (address.Account is not null && !account.Equals(general?.AccountName, StringComparison.OrdinalIgnoreCase)) general = null;
        Uri container = general is null ? Join(FindEndpoint(address, account), address.Container) : WithoutQuery(general.Uri);

        BlobContainerClient? client = UseVariables(ToSuffix(account, address.Container)) ?? UseVariables(ToSuffix(account)) ?? general;
        // The secrets of one account never go to another.
        if (account == (DefaultAccount ?? account)) client ??= UseSecret(container, account, suffix: "");
        return client is null ? new(SignIn(container), new(container, options)) : new(client, Anonymous: null);

        BlobContainerClient? UseVariables(string suffix) =>
            ParseConnection(ConnectionVariable + suffix, address, account) ?? UseSecret(container, account, suffix);
    }

    private static string ToSuffix(params string[] names) =>
        string.Concat(names.Select(static name => $"_{Punctuation().Replace(name.ToUpperInvariant(), "_")}"));

    private static Uri Join(Uri endpoint, string container) =>
        new($"{endpoint.AbsoluteUri.TrimEnd('/')}/{Uri.EscapeDataString(container)}");

    private static string WithEndpoint(string connection, Uri endpoint)
    {
        IEnumerable<string> others = connection.Split(';', StringSplitOptions.RemoveEmptyEntries)
            .Where(static setting => !setting.StartsWith("BlobEndpoint=", StringComparison.OrdinalIgnoreCase));
        return string.Join(';', others.Append($"BlobEndpoint={endpoint}"));
    }

    private static Uri WithoutQuery(Uri url) => new(url.GetLeftPart(UriPartial.Path));

    private string? Read(string variable) => variables(variable)?.Trim() is { Length: > 0 } value ? value : null;

    // OneLake has no keys, and a signature without a suffix is for a storage account unless OneLake is the default account.
    private BlobContainerClient ConnectToOneLake(AzureAddress address)
    {
        Uri workspace = Join(address.Endpoint!, address.Container);
        BlobContainerClient? client = UseSignature(workspace, ToSuffix(AzureAddress.OneLake, address.Container))
            ?? UseSignature(workspace, ToSuffix(AzureAddress.OneLake));
        if (DefaultAccount == AzureAddress.OneLake) client ??= UseSignature(workspace, suffix: "");
        return client ?? SignIn(workspace);
    }

    private Uri FindEndpoint(AzureAddress address, string account)
    {
        if (!AccountName().IsMatch(account))
        {
            throw new ArgumentException(
                $"{address.Url} needs a storage account: set {ConnectionVariable}, or set {AccountVariable} to the account's name "
                + "(3 to 24 letters and digits)");
        }

        string? configured = account == DefaultAccount ? Read(EndpointVariable) : null;
        if (configured is null && account == AzureAddress.OneLake)
        {
            // OneLake's signatures must not go to a storage account of that name.
            throw new ArgumentException(
                $"{address.Url} is for the account '{account}': name OneLake as abfss://WORKSPACE@onelake.dfs.fabric.microsoft.com/PATH");
        }

        if (configured is null) return address.Endpoint ?? new($"https://{account}.blob.core.windows.net");
        if (!Uri.TryCreate(configured, UriKind.Absolute, out Uri? url) || url is not { Scheme: "http" or "https", Query: "" })
        {
            throw new ArgumentException($"{EndpointVariable} must be a URL such as https://ACCOUNT.blob.core.usgovcloudapi.net");
        }

        return address.IsSecondaryOf(url) ? address.Endpoint! : url;
    }

    private BlobContainerClient? ParseConnection(string variable, AzureAddress address, string? account = null)
    {
        if (Read(variable) is not { } connection) return null;
        BlobContainerClient client;
        try
        {
            client = new(connection, address.Container, options);
            if (address.IsSecondaryOf(client.Uri)) client = new(WithEndpoint(connection, address.Endpoint!), address.Container, options);
        }
        catch (Exception error) when (error is FormatException or ArgumentException or InvalidOperationException)
        {
            throw new ArgumentException($"{variable} is not a valid connection string: copy it from the storage account again");
        }

        // A signature for a custom domain names no account.
        bool isForOther = client.AccountName is [_, ..] && account?.Equals(client.AccountName, StringComparison.OrdinalIgnoreCase) == false;
        if (isForOther) throw new ArgumentException($"{variable} is for the account '{client.AccountName}': copy that of '{account}'");
        return client;
    }

    private BlobContainerClient? UseSecret(Uri container, string account, string suffix)
    {
        string[] keyVariables = [KeyVariable + suffix, $"AZURE_STORAGE_ACCOUNT_KEY{suffix}"];
        foreach (string variable in keyVariables)
        {
            if (Read(variable) is not { } key) continue;
            if (!Base64.IsValid(key)) throw new ArgumentException($"{variable} is not a valid key: copy it from the storage account again");
            return new(container, new StorageSharedKeyCredential(account, key), options);
        }

        return UseSignature(container, suffix);
    }

    private BlobContainerClient? UseSignature(Uri container, string suffix) =>
        Read(SignatureVariable + suffix) is { } signature ? new(container, new AzureSasCredential(signature), options) : null;

    private BlobContainerClient SignIn(Uri container)
    {
        if (container.Scheme != Uri.UriSchemeHttps)
        {
            throw new ArgumentException($"an identity needs an https:// URL in {EndpointVariable}: correct it, or set {KeyVariable}");
        }

        return new(container, identity(ChooseAuthority(container.Host)), options);
    }

    private Uri? ChooseAuthority(string host)
    {
        if (Read("AZURE_AUTHORITY_HOST") is not null) return null;
        if (host.EndsWith(".usgovcloudapi.net", StringComparison.Ordinal)) return AzureAuthorityHosts.AzureGovernment;
        return host.EndsWith(".chinacloudapi.cn", StringComparison.Ordinal) ? AzureAuthorityHosts.AzureChina : null;
    }

    [GeneratedRegex(@"^[a-z0-9]{3,24}\z")]
    private static partial Regex AccountName();

    [GeneratedRegex("[^A-Z0-9$]")]
    private static partial Regex Punctuation();
}

/// <summary>The clients of one container.</summary>
/// <param name="Client">The client with the user's credentials.</param>
/// <param name="Anonymous">A client without any, in case the container is public; null if the user has configured a secret for it.</param>
internal sealed record AzureClients(BlobContainerClient Client, BlobContainerClient? Anonymous);
