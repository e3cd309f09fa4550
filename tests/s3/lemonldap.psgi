# The portal of LemonLDAP::NG as an OpenID Connect provider. The password of each account is its name.
# It keeps its state in the current folder, and reads the variables ISSUER, REDIRECT_URI and CLIENT_SECRET.

use strict;
use warnings;

use Crypt::OpenSSL::RSA;
use JSON;
use Lemonldap::NG::Portal::Main;
use Lemonldap::NG::Portal::UserDB::Demo;
use Plack::Builder;

my $portal = '/usr/share/lemonldap-ng/portal';
my $key    = Crypt::OpenSSL::RSA->generate_key(2048);
my $state  = { Directory => '.', LockDirectory => '.' };

%Lemonldap::NG::Portal::UserDB::Demo::demoAccounts = map { $_ => { uid => $_ } } qw(ann eve);
%Lemonldap::NG::Portal::UserDB::Demo::demoGroups   = ( staff => ['ann'], visitors => ['eve'] );

open my $file, '>', 'lmConf-1.json' or die $!;
print $file encode_json {
    cfgNum                   => 1,
    cfgDate                  => time,
    portal                   => "$ENV{ISSUER}/",
    domain                   => '127.0.0.1',
    locationRules            => { '127.0.0.1' => { default => 'accept' } },
    authentication           => 'Demo',
    userDB                   => 'Same',
    whatToTrace              => 'uid',
    globalStorage            => 'Apache::Session::File',
    globalStorageOptions     => $state,
    persistentStorage        => 'Apache::Session::File',
    persistentStorageOptions => $state,
    localSessionStorage      => '',

    issuerDBOpenIDConnectActivation => 1,
    oidcServiceMetaDataIssuer       => $ENV{ISSUER},
    oidcServicePrivateKeySig        => $key->get_private_key_string,
    oidcServicePublicKeySig         => $key->get_public_key_x509_string,
    oidcServiceKeyIdSig             => 'first',
    # As in the configuration that the package installs. The provider has no scope for groups.
    oidcServiceIgnoreScopeForClaims => 1,
    oidcRPMetaDataExportedVars      => { files => { groups => 'groups;string;always' } },
    oidcRPMetaDataOptions           => {
        files => {
            oidcRPMetaDataOptionsClientID       => 'files',
            oidcRPMetaDataOptionsClientSecret   => $ENV{CLIENT_SECRET},
            oidcRPMetaDataOptionsRedirectUris   => $ENV{REDIRECT_URI},
            oidcRPMetaDataOptionsIDTokenSignAlg => 'RS256',
            oidcRPMetaDataOptionsRequirePKCE    => 1,
            oidcRPMetaDataOptionsBypassConsent  => 1,
        },
    },
};
close $file;

open $file, '>', 'lemonldap-ng.ini' or die $!;
print $file <<"END";
[all]
logger = Lemonldap::NG::Common::Logger::Std
logLevel = warn
[configuration]
type = File
dirName = .
[portal]
staticPrefix = /static
templateDir = $portal/templates
languages = en
END
close $file;
$ENV{LLNG_DEFAULTCONFFILE} = 'lemonldap-ng.ini';

builder {
    enable 'Static', path => qr{^/static/},     root => "$portal/htdocs";
    enable 'Static', path => qr{^/javascript/}, root => '/usr/share';
    Lemonldap::NG::Portal::Main->run( {} );
};
