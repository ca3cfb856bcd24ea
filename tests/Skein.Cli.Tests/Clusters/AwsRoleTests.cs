using System.Reflection;
using Amazon.Runtime;

namespace Skein.Cli.Tests.Clusters;

/// <summary>The AWS SDK loads the clients that fetch a role's credentials by name, so nothing else notices if they are missing.</summary>
public sealed class AwsRoleTests
{
    [Theory]
    [InlineData("AssumeRole")]
    [InlineData("AssumeRoleWithWebIdentity")]
    [Trait("Tier", "Full")]
    public async Task A_role_is_assumed_through_STS(string action)
    {
        await using LoopbackService sts = await LoopbackService.StartAsync(_ => (200, $"""
            <{action}Response xmlns="https://sts.amazonaws.com/doc/2011-06-15/"><{action}Result><Credentials>
            <AccessKeyId>ROLEKEY</AccessKeyId><SecretAccessKey>dummy</SecretAccessKey><SessionToken>dummy</SessionToken>
            <Expiration>2099-01-01T00:00:00Z</Expiration></Credentials></{action}Result></{action}Response>
            """));
        using var box = new ClusterSandbox();
        box.Set("AWS_EC2_METADATA_DISABLED", "true");
        box.Set("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", null);
        box.Set("AWS_REGION", "us-east-1");
        box.Set("AWS_ENDPOINT_URL_STS", sts.Url);
        const string Role = "arn:aws:iam::123456789012:role/training";
        using RefreshingAWSCredentials credentials = action == "AssumeRole"
            ? new AssumeRoleAWSCredentials(new BasicAWSCredentials("BASEKEY", "dummy"), Role, "test")
            : new AssumeRoleWithWebIdentityCredentials(box.Write("token", "dummy"), Role, "test");
        Assert.Equal("ROLEKEY", (await credentials.GetCredentialsAsync()).AccessKey);
    }

    [Theory]
    [InlineData("AWSSDK.SSO", "Amazon.SSO.AmazonSSOClient")]
    [InlineData("AWSSDK.SSOOIDC", "Amazon.SSOOIDC.AmazonSSOOIDCClient")]
    public void The_clients_of_single_sign_on_are_deployed(string assembly, string client) =>
        Assert.NotNull(Assembly.Load(assembly).GetType(client));
}
