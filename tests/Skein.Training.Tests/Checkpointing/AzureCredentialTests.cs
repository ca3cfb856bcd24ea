using Azure.Core;
using Azure.Core.Pipeline;
using Azure.Identity;
using Azure.Storage.Blobs;
using Microsoft.Extensions.Logging.Abstractions;
using Skein.Training.Azure;
using Skein.Training.Checkpointing;
using Skein.Training.Checkpointing.Buckets;

namespace Skein.Training.Tests;

/// <summary>The choice of account and credentials. The credential and the transport are mocks, so no connection is opened.</summary>
public sealed class AzureCredentialTests
{
    private const string Lake = "abfss://data@lake.dfs.core.windows.net/a", Keyed = "AccountName=lake;AccountKey=hunter22";
    private const string Secondary = "abfss://data@lake-secondary.dfs.core.windows.net/a", Workspace = "0123456789abcdef0123456789abcdef";

    private readonly List<(Uri Url, string Authorization, string Agent)> requests = [];
    private readonly Dictionary<string, string?> variables = [];
    private Uri? authority;

    [Theory]
    [InlineData("az://data/a", null, "lake", "Bearer token")]
    [InlineData(Lake, null, null, "Bearer token")]
    [InlineData(Lake, "", "other", "Bearer token")]
    [InlineData(Lake, Keyed, null, "SharedKey lake:")]
    [InlineData("az://data/a/", Keyed, "other", "SharedKey lake:")]
    public void Every_page_of_a_listing_is_requested_from_the_account(string url, string? connection, string? account, string signed)
    {
        AzureContainer storage = Open(url, connection, account, "token");
        Assert.Equal(url.TrimEnd('/'), storage.Name);
        Assert.Equal(["1", "2"], storage.Folders());
        Assert.Contains("marker=next", requests[1].Url.Query);
        Assert.All(requests, request =>
        {
            Assert.Equal(("https://lake.blob.core.windows.net/data", ""), (request.Url.GetLeftPart(UriPartial.Path), request.Agent));
            Assert.StartsWith(signed, request.Authorization);
        });
    }

    [Theory]
    [InlineData("az://data/a", null, null, "AZURE_STORAGE_ACCOUNT")]
    [InlineData("az://data/a", null, Keyed, "AZURE_STORAGE_ACCOUNT")]
    [InlineData("az://data/a", "hunter22", null, "AZURE_STORAGE_CONNECTION_STRING")]
    [InlineData("az://data/a?sig=hunter22", Keyed, null, "az://CONTAINER")]
    [InlineData("az://me:hunter22@data/a", Keyed, null, "az://CONTAINER")]
    [InlineData("abfss://data@lake.dfs.core.windows.net.example/a", null, "lake", "abfss://CONTAINER")]
    [InlineData("abfss://data@lake-other.dfs.core.windows.net/a", null, "lake", "abfss://CONTAINER")]
    [InlineData($"abfss://sales@{Workspace}.z01.dfs.fabric.microsoft.com.example/a", null, "lake", "abfss://CONTAINER")]
    [InlineData("abfss://sales@other.z01.dfs.fabric.microsoft.com/a", null, "lake", "abfss://CONTAINER")]
    [InlineData("az://sales/a", null, "onelake", "onelake.dfs.fabric.microsoft.com")]
    [InlineData("abfss://sales@onelake.dfs.core.windows.net/a", null, null, "onelake.dfs.fabric.microsoft.com")]
    [InlineData("https://lake.blob.example/data/a", null, "lake", "abfss://CONTAINER")]
    [InlineData("https://lake.blob.core.windows.net/data?sig=hunter22", null, null, "AZURE_STORAGE_SAS_TOKEN")]
    public void Bad_settings_are_named_without_their_secrets(string url, string? connection, string? account, string named)
    {
        var error = Assert.Throws<ArgumentException>(() => Open(url, connection, account, "token"));
        Assert.Contains(named, error.Message);
        Assert.DoesNotContain("hunter22", error.ToString());
    }

    [Theory]
    [InlineData("abfs://data/a b", "lake.blob.core.windows.net/data", null)]
    [InlineData("wasb://data@two.blob.core.windows.net/a b", "two.blob.core.windows.net/data", null)]
    [InlineData("https://two.z12.dfs.storage.azure.net/data/a%20b", "two.z12.blob.storage.azure.net/data", null)]
    [InlineData("abfs://data@two.dfs.core.usgovcloudapi.net/a b", "two.blob.core.usgovcloudapi.net/data", "login.microsoftonline.us")]
    [InlineData("wasbs://data@two.blob.core.chinacloudapi.cn/a b", "two.blob.core.chinacloudapi.cn/data", "login.chinacloudapi.cn")]
    [InlineData("abfss://My_Sales@onelake.dfs.fabric.microsoft.com/a b", "onelake.blob.fabric.microsoft.com/My_Sales", null)]
    [InlineData("https://westus-onelake.dfs.fabric.microsoft.com/A%20B/a%20b", "westus-onelake.blob.fabric.microsoft.com/A%20B", null)]
    [InlineData($"abfss://s@{Workspace}.z01.dfs.fabric.microsoft.com/a b", $"{Workspace}.z01.blob.fabric.microsoft.com/s", null)]
    [InlineData($"https://{Workspace}.z01.blob.fabric.microsoft.com/s/a%20b", $"{Workspace}.z01.blob.fabric.microsoft.com/s", null)]
    [InlineData("abfss://data@two-secondary.dfs.core.windows.net/a b", "two-secondary.blob.core.windows.net/data", null)]
    [InlineData("https://two-secondary.z12.blob.storage.azure.net/data/a%20b", "two-secondary.z12.blob.storage.azure.net/data", null)]
    public void Each_form_names_its_Blob_endpoint_and_cloud(string url, string container, string? login)
    {
        var address = AzureAddress.Parse(url);
        Assert.Equal("Skein.Training.Azure", BucketService.Of(url)?.Package);
        Assert.Equal($"https://{container}", Connect(address, null, "lake", "token").Client.Uri.AbsoluteUri);
        Assert.Equal(("a b", login), (address.Prefix, authority?.Host));
    }

    [Theory]
    [InlineData("KEY=hunter22", null, "SharedKey lake:")]
    [InlineData("ACCOUNT_NAME=lake ACCOUNT_KEY=hunter22", null, "SharedKey lake:")]
    [InlineData("SAS_TOKEN=?sig=one", null, "&sig=one")]
    [InlineData("ACCOUNT_NAME=other KEY=hunter22 SAS_TOKEN=sig=one", "AccountName=other;AccountKey=hunter22", "Bearer token")]
    [InlineData("CONNECTION_STRING_LAKE=" + Keyed, "AccountName=other;AccountKey=hunter22", "SharedKey lake:")]
    [InlineData("SAS_TOKEN_LAKE=sig=one SAS_TOKEN_LAKE_RUNS=sig=two", Keyed, "&sig=one")]
    [InlineData("KEY_LAKE=hunter22 SAS_TOKEN_LAKE_DATA=sig=two", null, "&sig=two")]
    [InlineData("ACCOUNT_NAME=lake KEY=hunter22 SERVICE_ENDPOINT=http://127.0.0.1:1/lake", null, "http://127.0.0.1:1/lake/data?")]
    public void The_most_specific_variable_of_the_account_applies(string settings, string? connection, string sent)
    {
        SetVariables(settings);
        Assert.Equal(["1", "2"], Open(Lake, connection, null, "token").Folders());
        Assert.Contains(sent, $"{requests[0].Url} {requests[0].Authorization}");
    }

    [Theory]
    [InlineData("KEY_LAKE=hunter22", null)]
    [InlineData("ACCOUNT_NAME=lake KEY=hunter22 SERVICE_ENDPOINT=https://lake.blob.core.windows.net", null)]
    [InlineData("", Keyed)]
    [InlineData("", Keyed + ";BlobEndpoint=https://lake.blob.core.windows.net/;")]
    public void A_secondary_endpoint_gets_the_key_of_its_account(string settings, string? connection)
    {
        SetVariables(settings);
        Assert.Equal(["1", "2"], Open(Secondary, connection, null, "token").Folders());
        Assert.Equal("https://lake-secondary.blob.core.windows.net/data", requests[0].Url.GetLeftPart(UriPartial.Path));
        Assert.StartsWith("SharedKey lake:", requests[0].Authorization);
    }

    [Theory]
    [InlineData("SAS_TOKEN_ONELAKE=sig=one", "one")]
    [InlineData("SAS_TOKEN_ONELAKE=sig=one SAS_TOKEN_ONELAKE_MY_SALES=?sig=two", "two")]
    [InlineData("ACCOUNT_NAME=onelake SAS_TOKEN=sig=one", "one")]
    [InlineData("SAS_TOKEN=sig=one KEY=hunter22 SAS_TOKEN_ONELAKE_OTHER=sig=two", null)]
    public void OneLake_gets_only_its_own_signatures(string settings, string? signature)
    {
        SetVariables(settings);
        foreach (string host in (string[])["onelake", "westus-onelake", $"{Workspace}.z01"])
        {
            requests.Clear();
            Assert.Equal(["1", "2"], Open($"abfss://My Sales@{host}.dfs.fabric.microsoft.com/a", Keyed, null, "token").Folders());
            Assert.Equal(signature, System.Web.HttpUtility.ParseQueryString(requests[0].Url.Query)["sig"]);
            Assert.Equal(signature is null ? "Bearer token" : "", requests[0].Authorization);
        }
    }

    [Theory]
    [InlineData("AZURE_STORAGE_KEY", "hunter22!")]
    [InlineData("AZURE_STORAGE_CONNECTION_STRING_LAKE", "AccountName=other;AccountKey=hunter22")]
    [InlineData("AZURE_STORAGE_SERVICE_ENDPOINT", "hunter22")]
    public void A_bad_variable_is_named(string variable, string value)
    {
        variables[variable] = value;
        Bad_settings_are_named_without_their_secrets(Lake, null, "lake", variable);
    }

    [Fact]
    public void A_failed_token_refresh_is_retried()
    {
        // Each token has expired, so every request asks for another.
        int asked = 0;
        TokenCredential credential = DelegatedTokenCredential.Create((_, _) => ++asked is 2 or 3
            ? throw new AuthenticationFailedException("the identity service is unavailable")
            : new($"token-{asked}", DateTimeOffset.UnixEpoch));
        BlobClientOptions options = AzureStorage.ClientOptions();
        options.Transport = new HttpClientTransport(new TwoPages(requests));
        var client = new BlobContainerClient(new Uri("https://lake.blob.core.windows.net/data"), credential, options);
        var timeouts = new BucketTimeouts(TimeSpan.FromMinutes(2)) { FirstPause = TimeSpan.FromMilliseconds(1) };

        Assert.Equal(["1", "2"], new AzureContainer(client, "az://data", "a", timeouts, NullLogger.Instance).Folders());
        Assert.Equal(["Bearer token-1", "Bearer token-4"], requests.Select(static request => request.Authorization));
    }

    private AzureContainer Open(string address, string? connection, string? account, string? token)
    {
        var parts = AzureAddress.Parse(address);
        BlobContainerClient client = Connect(parts, connection, account, token).Client;
        return new(client, parts.Url, parts.Prefix, new(TimeSpan.FromMinutes(2)), NullLogger.Instance);
    }

    private void SetVariables(string settings)
    {
        foreach (string[] pair in settings.Split(' ', StringSplitOptions.RemoveEmptyEntries).Select(static one => one.Split('=', 2)))
        {
            variables[$"AZURE_STORAGE_{pair[0]}"] = pair[1];
        }
    }

    private AzureClients Connect(AzureAddress address, string? connection, string? account, string? token)
    {
        variables["AZURE_STORAGE_CONNECTION_STRING"] = connection;
        variables["AZURE_STORAGE_ACCOUNT"] = account;
        BlobClientOptions options = AzureStorage.ClientOptions();
        options.Transport = new HttpClientTransport(new TwoPages(requests));
        TokenCredential credential = DelegatedTokenCredential.Create((_, _) =>
            new(token ?? throw new CredentialUnavailableException("nobody is signed in"), DateTimeOffset.MaxValue));
        return new AzureSettings(variables.GetValueOrDefault, SignIn, options).Connect(address);

        TokenCredential SignIn(Uri? cloud)
        {
            authority = cloud;
            return credential;
        }
    }

    private sealed class TwoPages(List<(Uri, string, string)> seen) : HttpMessageHandler
    {
        protected override Task<HttpResponseMessage> SendAsync(HttpRequestMessage request, CancellationToken cancellationToken)
        {
            request.Headers.TryGetValues("Authorization", out IEnumerable<string>? authorization);
            seen.Add((request.RequestUri!, authorization?.Single() ?? "", $"{request.Headers.UserAgent}"));
            string page = $"<EnumerationResults><Blobs><BlobPrefix><Name>a/{seen.Count}/</Name></BlobPrefix></Blobs>"
                + $"<NextMarker>{(seen.Count == 1 ? "next" : "")}</NextMarker></EnumerationResults>";
            return Task.FromResult(new HttpResponseMessage { Content = new StringContent(page, null, "application/xml") });
        }
    }
}
