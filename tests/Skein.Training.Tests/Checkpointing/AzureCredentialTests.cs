using Azure.Core;
using Azure.Core.Pipeline;
using Azure.Identity;
using Azure.Storage.Blobs;
using Microsoft.Extensions.Logging.Abstractions;
using Skein.Training.Checkpointing;

namespace Skein.Training.Tests;

/// <summary>The choice of account and credentials. The credential and the transport are mocks, so no connection is opened.</summary>
public sealed class AzureCredentialTests
{
    private const string Lake = "abfss://data@lake.dfs.core.windows.net/a", Keyed = "AccountName=lake;AccountKey=hunter22";

    private readonly List<(Uri Url, string Authorization, string Agent)> requests = [];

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
    [InlineData("abfss://data@other.dfs.core.windows.net/a", Keyed, null, "'other'")]
    public void Bad_settings_are_named_without_their_secrets(string url, string? connection, string? account, string named)
    {
        var error = Assert.Throws<ArgumentException>(() => Open(url, connection, account, "token"));
        Assert.Contains(named, error.Message);
        Assert.DoesNotContain("hunter22", error.ToString());
    }

    [Fact]
    public void Missing_credentials_fail_without_a_request()
    {
        Assert.Contains("denied (nobody is signed in)", Assert.Throws<IOException>(() => Open(Lake, null, null, null).Folders()).Message);
        Assert.Empty(requests);
    }

    private AzureContainer Open(string address, string? connection, string? account, string? token)
    {
        BlobClientOptions options = AzureStorage.ClientOptions();
        options.Transport = new HttpClientTransport(new TwoPages(requests));
        TokenCredential credential = DelegatedTokenCredential.Create((_, _) =>
            new(token ?? throw new CredentialUnavailableException("nobody is signed in"), DateTimeOffset.MaxValue));
        (BlobContainerClient client, string url, string prefix) =
            AzureStorage.Locate(address, connection, account, new(credential), options);
        return new(client, url, prefix, new(TimeSpan.FromMinutes(2)), NullLogger.Instance);
    }

    private sealed class TwoPages(List<(Uri, string, string)> seen) : HttpMessageHandler
    {
        protected override Task<HttpResponseMessage> SendAsync(HttpRequestMessage request, CancellationToken cancellationToken)
        {
            seen.Add((request.RequestUri!, request.Headers.GetValues("Authorization").Single(), $"{request.Headers.UserAgent}"));
            string page = $"<EnumerationResults><Blobs><BlobPrefix><Name>a/{seen.Count}/</Name></BlobPrefix></Blobs>"
                + $"<NextMarker>{(seen.Count == 1 ? "next" : "")}</NextMarker></EnumerationResults>";
            return Task.FromResult(new HttpResponseMessage { Content = new StringContent(page, null, "application/xml") });
        }
    }
}
