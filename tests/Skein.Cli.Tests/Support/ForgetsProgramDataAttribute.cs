using System.Reflection;
using Skein.Core.Migrations;
using Xunit.v3;

[assembly: Skein.Cli.Tests.ForgetsProgramData]

namespace Skein.Cli.Tests;

/// <summary>Lets each test begin as a program that has prepared no data.</summary>
[AttributeUsage(AttributeTargets.Assembly)]
internal sealed class ForgetsProgramDataAttribute : BeforeAfterTestAttribute
{
    public override void Before(MethodInfo methodUnderTest, IXunitTest test)
    {
        ResumedData.IsUsed = false;
        ResumedData.HasTable = false;
    }
}
