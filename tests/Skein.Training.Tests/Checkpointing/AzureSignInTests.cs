using System.Net;
using Azure;
using Azure.Core;
using Azure.Core.Pipeline;
using Azure.Identity;
using Azure.Storage.Blobs;
using Microsoft.Extensions.Logging.Abstractions;
using Microsoft.Identity.Client;
using Skein.Training.Azure;
using Skein.Training.Checkpointing;
using Skein.Training.Checkpointing.Buckets;

namespace Skein.Training.Tests;

/// <summary>Public containers and failures to get a token. Both services are handlers in memory, so no connection is opened.</summary>
public sealed class AzureSignInTests
{
    private const string Listing = "<EnumerationResults><Blobs><BlobPrefix><Name>a/1/</Name></BlobPrefix></Blobs></EnumerationResults>";

    private static readonly BucketTimeouts Patient = new(TimeSpan.FromMinutes(2)) { FirstPause = TimeSpan.FromMilliseconds(1) };

    private readonly List<string> authorizations = [];
    private int signIns;

    [Theory]
    [InlineData(true)]
    [InlineData(false)]
    public void A_public_container_is_read_without_credentials_or_a_role(bool isSignedIn)
    {
        TokenCredential credential = Credential(() => isSignedIn ? null : new CredentialUnavailableException("nobody is signed in"));
        AzureContainer storage = Open(credential, static signed => signed ? HttpStatusCode.Forbidden : HttpStatusCode.OK);

        Assert.Equal(["1"], storage.Folders());
        Assert.Equal([7], storage.ReadAll("1", "file", 1));
        Assert.Equal((1, isSignedIn ? 1 : 0), (signIns, authorizations.Count(static header => header != "")));
        Assert.Contains("was denied", Assert.Throws<IOException>(() => storage.Put("file", [1], Patient)).Message);
    }

    [Theory]
    [InlineData(HttpStatusCode.Unauthorized)]
    [InlineData(HttpStatusCode.NotFound)]
    [InlineData(HttpStatusCode.Conflict)]
    [InlineData(null)]
    public void Missing_credentials_fail_after_one_anonymous_request(HttpStatusCode? answer)
    {
        TokenCredential credential = Credential(static () => new CredentialUnavailableException("nobody is signed in"));
        AzureContainer storage = Open(credential, _ => answer ?? throw new HttpRequestException("no route"));

        Assert.Contains("denied (nobody is signed in)", Assert.Throws<IOException>(storage.Folders).Message);
        Assert.Equal([""], authorizations);
    }

    [Fact]
    public void A_busy_public_container_is_asked_again()
    {
        TokenCredential credential = Credential(static () => new CredentialUnavailableException("nobody is signed in"));
        AzureContainer storage = Open(credential, _ => authorizations.Count == 1 ? HttpStatusCode.ServiceUnavailable : HttpStatusCode.OK);
        Assert.Equal(["1"], storage.Folders());
    }

    [Theory]
    [InlineData("unavailable", true)]
    [InlineData("throttled identity", true)]
    [InlineData("slow az", true)]
    [InlineData("reset", true)]
    [InlineData("wrong secret", false)]
    [InlineData("no token file", false)]
    [InlineData("outside Azure", false)]
    public void Only_an_outage_is_retried_before_the_first_token(string failure, bool isRetried)
    {
        AzureContainer storage = Open(Credential(() => signIns <= 2 ? CreateFailure(failure) : null), Private);
        if (isRetried) Assert.Equal(["1"], storage.Folders());
        else Assert.Contains("was denied", Assert.Throws<IOException>(storage.Folders).Message);
        Assert.Equal(isRetried ? 3 : 1, signIns);
    }

    [Fact]
    public void An_endless_outage_ends_at_the_timeout()
    {
        BucketTimeouts brief = Patient with { Total = TimeSpan.FromMilliseconds(50) };
        AzureContainer storage = Open(Credential(static () => CreateFailure("unavailable")), Private, brief);
        Assert.Contains("still unavailable", Assert.Throws<IOException>(storage.Folders).Message);
    }

    [Theory]
    [InlineData(HttpStatusCode.TooManyRequests, true)]
    [InlineData(HttpStatusCode.Unauthorized, false)]
    public void The_errors_of_the_SDKs_own_credential_are_told_apart(HttpStatusCode first, bool isRetried)
    {
        using var identity = new Service(_ => ++signIns == 1
            ? new(first) { Content = new StringContent("""{"error":"refused"}""") }
            : new() { Content = new StringContent("""{"token_type":"Bearer","access_token":"token","expires_in":3600}""") });
        var options = new ClientSecretCredentialOptions
        {
            AuthorityHost = new("https://127.0.0.1:1/"),
            DisableInstanceDiscovery = true,
            Transport = new HttpClientTransport(identity),
            Retry = { MaxRetries = 0 },
        };
        AzureContainer storage = Open(new ClientSecretCredential("tenant", $"{Guid.NewGuid()}", "secret", options), Private);
        if (isRetried) Assert.Equal(["1"], storage.Folders());
        else Assert.Contains("was denied", Assert.Throws<IOException>(storage.Folders).Message);
        Assert.Equal(isRetried ? 2 : 1, signIns);
    }

    private static HttpStatusCode Private(bool isSigned) => isSigned ? HttpStatusCode.OK : HttpStatusCode.Unauthorized;

    private static AuthenticationFailedException CreateFailure(string kind) => kind switch
    {
        "unavailable" => Failed(new MsalServiceException("service_not_available", "busy", 503)),
        "throttled identity" => Chain(new MsalServiceException("managed_identity_request_failed", "busy", 429)),
        "slow az" => Chain(new CredentialUnavailableException("Azure CLI authentication timed out.")),
        "reset" => Failed(new RequestFailedException("reset", new IOException())),
        "wrong secret" => Failed(new MsalServiceException("invalid_client", "wrong", 401)),
        "no token file" => Failed(new FileNotFoundException()),
        _ => Chain(new RequestFailedException("no route", new HttpRequestException())),
    };

    private static AuthenticationFailedException Failed(Exception cause) => new("failed", cause);

    private static CredentialUnavailableException Chain(Exception last) =>
        new("no source has a token", new AggregateException(new CredentialUnavailableException("no variables"), last));

    private TokenCredential Credential(Func<Exception?> fail) => DelegatedTokenCredential.Create((_, _) =>
    {
        signIns++;
        return fail() is { } failure ? throw failure : new("token", DateTimeOffset.MaxValue);
    });

    private AzureContainer Open(TokenCredential credential, Func<bool, HttpStatusCode> answer, BucketTimeouts? timeouts = null)
    {
        BlobClientOptions options = AzureStorage.ClientOptions();
        options.Transport = new HttpClientTransport(new Service(Respond));
        var address = AzureAddress.Parse("abfss://data@lake.dfs.core.windows.net/a");
        AzureClients clients = new AzureSettings(static _ => null, _ => credential, options).Connect(address);
        return new(clients.Client, address.Url, address.Prefix, timeouts ?? Patient, NullLogger.Instance) { Anonymous = clients.Anonymous };

        HttpResponseMessage Respond(HttpRequestMessage request)
        {
            authorizations.Add($"{request.Headers.Authorization}");
            HttpStatusCode status = answer(request.Headers.Authorization is not null);
            if (status != HttpStatusCode.OK) return new(status);
            if (request.RequestUri!.Query.Contains("comp=list", StringComparison.Ordinal))
            {
                return new() { Content = new StringContent(Listing, null, "application/xml") };
            }

            var content = new ByteArrayContent([7]) { Headers = { ContentRange = new(0, 0, 1), ContentLength = 1 } };
            return new(HttpStatusCode.PartialContent) { Content = content, Headers = { ETag = new("\"1\"") } };
        }
    }

    private sealed class Service(Func<HttpRequestMessage, HttpResponseMessage> respond) : HttpMessageHandler
    {
        protected override Task<HttpResponseMessage> SendAsync(HttpRequestMessage request, CancellationToken cancellationToken) =>
            Task.FromResult(respond(request));
    }
}
